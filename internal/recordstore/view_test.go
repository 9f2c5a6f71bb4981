package recordstore

import (
	"regexp"
	"testing"

	"github.com/consulexec/consulexec/internal/nodes"
	"github.com/consulexec/consulexec/internal/rollout"
)

func TestUsedIDRefusesAnotherCommand(t *testing.T) {
	uses := map[string]func(*testCall){
		"a node is recorded":    func(first *testCall) { first.succeedOn("a") },
		"only an ack is left":   func(first *testCall) { first.leaveAcks("a") },
		"a call holds the lock": func(first *testCall) { first.lock() },
		"a call is at its gate": func(first *testCall) {
			first.begin("a").showAtGate(Approval)
			first.endSession()
		},
		"stopped": func(first *testCall) {
			first.lock()
			first.c.stop()
		},
		"swept": func(first *testCall) {
			first.succeedOn("a")
			first.c.expire()
		},
	}
	for name, use := range uses {
		runWithCluster(t, name, func(t *testing.T, c *cluster) {
			use(c.newCall())
			other := c.newCall(withOtherCommand)

			checkError(t, other.preview(t.Context()), ErrConflict)
			checkError(t, other.waitUnlocked(t.Context()), ErrConflict)
			checkNames(t, "Acked", other.AckedNames())
		})
	}
}

func TestCallNoticesThatItsIDWasReusedForAnotherCommand(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		call := c.newCall().leaveAcks("a")
		c.delete("")
		c.newCall(withOtherCommand).succeedOn("b")

		checkError(t, call.waitUnlocked(t.Context()), ErrConflict)

		// Otherwise the call could kill the other command.
		checkEqual(t, "Head", call.view.Head, Head{})
		checkNames(t, "Acked", call.AckedNames())
	})
}

func TestForgedChecksumMatchesNoCommand(t *testing.T) {
	forgeries := map[string]func(*Head){
		"another salt":     func(h *Head) { h.Salt[0]++ },
		"another checksum": func(h *Head) { h.Checksum[len(h.Checksum)-1]++ },
		"no checksum":      func(h *Head) { h.Checksum = nil },
		"neither checksum nor salt": func(h *Head) {
			h.Checksum = nil
			h.Salt = nil
		},
	}
	for name, forge := range forgeries {
		runWithCluster(t, name, func(t *testing.T, c *cluster) {
			c.newCall().succeedOn("a")
			hasReadBefore := c.read()

			c.editHead(forge)

			checkError(t, hasReadBefore.Read(t.Context()), ErrConflict)
			checkError(t, c.newCall().Read(t.Context()), ErrConflict)
		})
	}
}

func TestChecksumIsComputedOnceForAHead(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		c.newCall().succeedOn("a")
		call := c.read()

		withOtherCommand(&call.view.call) // only another computation would notice

		checkError(t, call.Read(t.Context()), nil)
	})
}

func TestPreviewIsRefusedAsTheCallWouldBe(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		c.newCall(withBatches).succeedOn("a")
		checkError(t, c.newCall(withBatches).preview(t.Context()), nil)
		checkError(t, c.newCall(withBatches, withOtherCommand).preview(t.Context()), ErrConflict)
		checkError(t, c.newCall().preview(t.Context()), ErrSafeguards)
	})
}

func TestOwnExpressionForInstancesAppliesToARepeatAndToAnotherService(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		counting := func(ids *regexp.Regexp) callOption {
			return func(call *Call) { call.InstanceIDs = ids }
		}
		long := regexp.MustCompile(longText) // only a call's own expression may be this long
		c.newCall(withService("web"), counting(long)).succeedOn("a")

		for service, ids := range map[string]*regexp.Regexp{"web": long, "db": regexp.MustCompile("blue")} {
			next := c.read(withService(service), counting(ids))
			history := next.view.HealthHistoryOf(next.Acked[KeyOf("a")])
			checkEqual(t, "the instances of "+service, history.InstanceIDs, ids)
		}
	})
}

func TestRunningNodeHasNoVerdict(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		c.newCall(withHealthWait).begin("a").save(running, "a")

		next := c.read(withHealthWait)

		checkEqual(t, "the verdict", next.view.HealthHistoryOf(next.Acked[KeyOf("a")]).Verdict.Kind,
			nodes.Unverified)
	})
}

func TestHealthHistoryIsThatOfTheCallsService(t *testing.T) {
	withCluster(t, func(t *testing.T, c *cluster) {
		call := c.newCall(withService("web"), withHealthWait).begin("bad")
		baseline := rollout.Baseline{Passing: 2}
		call.writer.SetTargets([]Target{{Name: "good", State: Pending, Baseline: baseline}})
		call.save(succeeded, "good", "bad")
		call.writer.SetVerdict("good", healthy)
		call.writer.SetVerdict("bad", unhealthy)
		call.flush()

		historyOf := func(name, service string) rollout.HealthHistory {
			next := c.read(withService(service), withHealthWait)
			return next.view.HealthHistoryOf(next.Acked[KeyOf(name)])
		}
		checkEqual(t, "the verdict on bad", historyOf("bad", "web").Verdict, unhealthy)
		checkEqual(t, "the verdict on good", historyOf("good", "web").Verdict, healthy)
		checkEqual(t, "the baseline", historyOf("good", "web").Baseline, baseline)
		checkEqual(t, "the baseline for db", historyOf("good", "db").Baseline, rollout.Baseline{})
	})
}
