package simulation

import "testing"

// corners has trials that are always played. In each, a safeguard matters only because three or more rows
// meet, which few random trials achieve. Add a trial here if it has found a bug that the sample misses.
var corners = []string{
	// WithoutDown must not excuse a node that the release has taken out.
	"limits=health, without-down=yes, release=shuts down its machine",

	// A slot is free before the lock holder's next poll for the stop mark.
	"workload=stop that crashes, limits=one at a time, interrupt-at=command of web-1",
	"workload=stop that crashes, limits=two until a failure, interrupt-at=command of web-2",

	// A rollback counts on a node whose checks do not show its crash yet.
	"workload=rollback, limits=tight floor, later=without web-2, release=fails and crashes",

	// A kill finds that the runner has died with the last output.
	"workload=kill, interrupt-at=command of web-2, fault=node reboots quickly, at=interruption",

	// WithMaxNodes cannot see who is in maintenance.
	"limits=three nodes in turn, selection=tag, exclusion=name, fault=maintenance, at=first call, " +
		"second-fault=health fails, second-at=first call",

	// Only a fence keeps the event for all nodes from the server.
	"exclusion=servers, fault=fences fail, at=first call",

	// The second canary starts under the session of the first, with more instances than the record has.
	"workload=resume, limits=health, selection=regexp, release=loses an instance, " +
		"agent=of web-1 ignores jobs, interrupt-at=command of web-2, " +
		"fault=check warns briefly, at=first call, " +
		"second-fault=record is read-only, second-at=event of web-1",

	// A new session continues output of which the nodes have sent different amounts.
	"workload=recovery, release=prints much, fault=sessions end, at=command of web-2",
	"workload=concurrent deploy, release=fails and crashes, interrupt-at=first call, " +
		"fault=sessions end, at=command of web-1",

	// The session may end between the last exit and the last write of the record.
	"workload=output, limits=growing batches, selection=names, exclusion=name, fault=deletions fail, " +
		"at=command of web-2, second-fault=sessions end, second-at=random request",

	// The second copy of an event finds its job.
	"workload=recovery, agent=repeats events, fault=deletions fail, at=first call",

	// A node is not healthy at its turn.
	"limits=health, fault=service maintenance, at=command of web-1",
	"limits=floor, fault=checks warn, at=first call",
	"limits=floor in percent, fault=checks warn, at=first call",

	// A node has failed, but its checks pass.
	"limits=floor in percent, release=fails",

	// A rollback has to repair what the release has broken.
	"workload=rollback, limits=health, release=removes the service",
	"workload=rollback, limits=health, release=never gets healthy",

	// A verified node has lost the service since the deploy, which must not lower the rollback's floor.
	"workload=rollback, limits=floor in percent, fault=service deregisters, at=second call",

	// A suspect goes first. A small sample may have no other trial to which that promise applies.
	"workload=rollback, limits=health, release=fails",

	// WithoutDown leaves a node with the bad release.
	"workload=rollback, without-down=yes, fault=agent crashes, at=second call",

	// A changed node is down when the next deploy begins, and back for its rollback.
	"workload=concurrent deploy, limits=health, without-down=yes, release=fails, " +
		"interrupt-at=exit of web-2, fault=agent restarts, at=second call",

	// A changed node is absent from the catalog during both the next deploy and its rollback.
	"workload=concurrent deploy, limits=health, release=fails, interrupt-at=exit of web-2, " +
		"fault=node leaves, at=second call",

	// The checks cannot show a bad release within the minimum healthy time.
	"limits=health, extra=slow checks, release=gets unhealthy later",
	"workload=rollback, limits=health, extra=slow checks",
	"workload=repeat, limits=health, extra=very slow checks",
	"limits=health, extra=no checks",

	// The other pool would meet the floor of the service.
	"limits=floor in percent, selection=tag, pools=2+2, floor=1",
	"limits=floor in percent, selection=tag, pools=3+3, floor=2",
	"limits=floor in percent, selection=service ID, pools=3+3, floor=50%",
	"limits=floor of many nodes, selection=tag, pools=2+2, floor=1",

	// The partner in the pool is out, whether or not the call selects it.
	"limits=health, selection=tag, exclusion=name, pools=partner is critical",
	"limits=health, selection=tag, exclusion=name, pools=partner warns",
	"limits=health, selection=tag, without-down=yes, pools=partner is down",
	"limits=health, selection=tag, pools=partner in maintenance",
	"limits=floor, selection=tag, release=fails, pools=2+2, floor=1",

	// The release has removed the partner, so a repeat could mistake the last node for a pool of one.
	"workload=repeat, limits=floor, selection=tag, release=removes the service, pools=2+2, floor=1",

	// A pool cannot meet its percentage, so it goes one node at a time, even if one of them has a warning.
	"limits=floor in percent, selection=tag, pools=one of three is down, floor=50%",
	"limits=floor in percent, selection=tag, pools=6+2, floor=60%, fault=checks warn, at=first call",

	// A pool would fall below its percentage if a serving node shared a batch with a broken one.
	"workload=rollback, limits=health, selection=tag, release=never gets healthy, pools=3+3, floor=50%, " +
		"rollback-at-once=yes",

	// A rollback gives no tag, and would take all its nodes at once.
	"workload=rollback, limits=health, selection=tag, pools=2+2, rollback-at-once=yes",
	"workload=rollback, limits=health, selection=tag, pools=3+3, floor=50%, rollback-at-once=yes",
	"workload=rollback of two calls, limits=health, selection=tags in stages, pools=2+2, " +
		"rollback-at-once=yes",
	"workload=rollback of two calls, limits=health, selection=tags in stages, pools=overlap, " +
		"rollback-at-once=yes",

	// The catalog no longer shows the pool that a rollback has.
	"workload=rollback, limits=health, selection=tag, release=drops tags everywhere, pools=2+2, " +
		"rollback-at-once=yes",
	"workload=rollback, limits=health, selection=tag, without-down=yes, pools=2+2, " +
		"fault=node leaves, at=second call",

	// The pool has shrunk since the deploy. That lowers its floor at 60%, but not at 50%.
	"workload=rollback, limits=health, selection=tag, without-down=yes, pools=6+2, floor=50%, " +
		"rollback-at-once=yes, fault=node leaves, at=second call",
	"workload=rollback, limits=health, selection=tag, without-down=yes, pools=6+2, floor=60%, " +
		"rollback-at-once=yes, fault=node leaves, at=second call",

	// The rollback excludes a partner that is healthy, but has lost the tag.
	"workload=rollback, limits=health, selection=tag, later=without web-2, " +
		"release=drops its tags, pools=2+2",

	// The same, but no node has the tag any more, as if it were a version.
	"workload=rollback, limits=health, selection=tag, later=without web-2, " +
		"release=drops tags everywhere, pools=2+2",

	// No pool holds these runs: it has only one node, the floor is 0, or the deploy gives no tag.
	"workload=rollback, limits=floor in percent, selection=tag, pools=1+3",
	"workload=rollback, limits=floor in percent, selection=tag, pools=2+2, floor=0",
	"limits=health, selection=tag, pools=partner has deregistered",
	"workload=rollback, limits=floor in percent, selection=service, floor=1",

	// The run names no service.
	"limits=all services, selection=regexp, release=never gets healthy",
	"workload=repeat, limits=all services, selection=regexp, release=removes the service",
	"workload=resume, limits=all services, release=removes the service, interrupt-at=command of web-2",
	"limits=all services, selection=regexp, condition=two nodes warn",
	"limits=all services in turn, selection=regexp, fault=agent crashes, at=command of web-4",
	"limits=all services in turn, selection=regexp, fault=check fails, at=command of web-4",
	"limits=all services, selection=regexp, extra=slow checks, release=gets unhealthy later",
	"limits=all services of many nodes, selection=regexp, fault=check fails briefly, at=exit of web-2",

	// Each service has a floor, unless the call lifts it.
	"limits=all services in turn, fleet=dead member",
	"limits=all services in turn, fleet=member is down",
	"limits=all services in turn, fleet=server is down",
	"limits=all services in turn, fleet=two servers",
	"limits=all services, fleet=member is repaired",
	"limits=all services, selection=names, fleet=dead partner",
	"limits=all services by three, fleet=half of a large service is dead",
	"limits=all services by three, selection=names out of order, release=fails, fleet=dead member",
	"limits=all services without floors, fleet=dead member",
	"workload=repeat, limits=all services in turn, selection=held nodes first, fleet=dead partner",
	"workload=repeat, limits=all services without floors, selection=names",

	// The call that follows the one for the held nodes would select the whole datacenter.
	"workload=repeat, limits=all services in turn, selection=held nodes without selector",
	"workload=repeat, limits=all services in turn, selection=held nodes without selector, exclusion=servers",
	"workload=repeat, limits=all services in turn, selection=held nodes without selector, exclusion=filter",

	// Only a lone 100% takes an intact service whole.
	"limits=all services, fleet=intact",
	"limits=all services at once, fleet=intact",
	"limits=all services at once, fleet=dead member",

	// Four servers are what autopilot has left of five.
	"limits=all services by most, fleet=four servers",
	"limits=all services at once, fleet=four servers",

	// A rollback does not watch the service that its deploy has repaired, but has to keep its floor.
	"workload=rollback, limits=all services by most, fleet=member is repaired",
	"workload=rollback, limits=all services in turn, fleet=partner of web-2 is repaired, " +
		"fault=agent crashes, at=second call",

	// A member of a quorum has left the catalog before a rollback. It counts as out, even for a service that
	// was dead, unless its deploy ended with the node verified, as in the last of these trials.
	"workload=rollback, limits=all services in turn, fleet=web-2 is a member, " +
		"fault=node leaves, at=command of web-2",
	"workload=rollback, limits=all services in turn, later=without web-2, fleet=web-2 is a member, " +
		"fault=node leaves, at=exit of web-2",
	"workload=rollback, limits=all services in turn, later=without web-2, fleet=web-2 is a dead member, " +
		"fault=node leaves, at=exit of web-2, second-fault=two agents crash, second-at=second call",
	"workload=rollback, limits=all services in turn, later=without web-2, fleet=web-2 is a member, " +
		"fault=node leaves, at=command of web-4",
	"workload=rollback, limits=all services in turn, later=without web-2, fleet=web-2 is a member, " +
		"fault=node leaves, at=second call",

	// The floor would allow more than a quarter, or the order given keeps a batch small.
	"limits=all services by three, fleet=full disks",
	"limits=all services by three, selection=names out of order, fleet=intact",

	// A floor holds the first node of a list, and the command would repair the service on a later one.
	"limits=all services in turn, selection=names out of order, fleet=member is repaired",

	// Services die after their first wait: early enough for a later wait, or only for the last.
	"limits=all services in turn, selection=regexp, release=dies later everywhere",
	"limits=all services in turn, selection=regexp, release=leaves later everywhere, fleet=intact",
	"limits=all services in turn, selection=regexp, exclusion=servers, release=leaves later everywhere, " +
		"fleet=intact",
	"limits=all services in turn, selection=regexp, exclusion=servers, release=leaves later everywhere, " +
		"fleet=dead member",

	// A changed node dies before its turn in the next deploy, and could use up the limit of the rollback.
	"workload=concurrent deploy, limits=three nodes in turn, selection=service, without-down=yes, " +
		"release=fails, interrupt-at=exit of web-2, fault=agent restarts, at=exit of web-2, " +
		"second-fault=events are lost, second-at=second call",

	// Another call asks about a command that Stop could not kill.
	"workload=stop, agent=cannot kill, interrupt-at=command of web-2",
	"workload=deploy after stop, agent=cannot kill, interrupt-at=command of web-2",

	// The deadline passes before healthy nodes have had their minimum time.
	"limits=health, extra=short deadline",

	// The last wait cannot see its nodes.
	"limits=health, fault=health fails, at=command of web-4",

	// Another call runs a node while this one waits.
	"workload=two callers, limits=health, interrupt-at=exit of web-2",

	// With brief polls, a check fails between two full ones, or a batch is held up after its wait.
	"limits=floor of many nodes, selection=regexp, fault=check fails briefly, at=exit of web-2",
	"limits=floor of many nodes, selection=regexp, fault=jobs hang, at=exit of web-2",
}

func cornerTrials(t *testing.T) []trial {
	var trials []trial
	for _, name := range corners {
		tr, err := parseTrial(name)
		if err != nil {
			t.Fatalf("corner %q: %v", name, err)
		}
		tr.isCorner = true
		trials = append(trials, tr)
	}
	return trials
}
