package faults

import (
	"context"
	"errors"
	"fmt"
	"time"
)

// restart stops a node's agent with stop, and starts it again after downtime. It starts
// the agent even if stop fails, because later faults use the same cluster.
func (t *Target) restart(node string, stop func(node string) error, downtime time.Duration) error {
	stopErr := stop(node)
	time.Sleep(downtime)
	return errors.Join(stopErr, t.Cluster.Restart(node))
}

// restartLeader calls restart for the leader.
func (t *Target) restartLeader(stop func(node string) error, downtime time.Duration) error {
	leader, err := t.Cluster.Leader("") // waits for an election
	if err != nil {
		return err
	}
	return t.restart(leader, stop, downtime)
}

func killLeader(_ context.Context, t *Target) error {
	return t.restartLeader(t.Cluster.Kill, 3*time.Second)
}

func makeLeaderLeave(_ context.Context, t *Target) error {
	return t.restartLeader(t.Cluster.Stop, 0)
}

func terminateLeader(_ context.Context, t *Target) error {
	return t.restartLeader(t.Cluster.Terminate, 0)
}

func terminateEachServer(_ context.Context, t *Target) error {
	var errs []error
	for _, node := range []string{"server-1", "server-2", "server-3"} {
		errs = append(errs, t.restart(node, t.Cluster.Terminate, 0))
	}
	return errors.Join(errs...)
}

func killEachAgent(_ context.Context, t *Target) error {
	var errs []error
	for _, node := range t.Cluster.Nodes() {
		errs = append(errs, t.restart(node, t.Cluster.Kill, 0))
	}
	return errors.Join(errs...)
}

func terminateAgent(node string) func(context.Context, *Target) error {
	return func(_ context.Context, t *Target) error {
		return t.restart(node, t.Cluster.Terminate, time.Second)
	}
}

// restartOnRequest restarts each agent whose command requests a restart. It returns when it has
// served a request from every command that was started.
func restartOnRequest(_ context.Context, t *Target) error {
	deadline := time.Now().Add(2 * time.Minute)
	restarts := 0
	for {
		nodes, err := t.Command.restartRequests()
		if err != nil {
			return err
		}
		for _, node := range nodes {
			if err := t.restart(node, t.Cluster.Terminate, 0); err != nil {
				return err
			}
			if err := t.Command.confirmRestart(node); err != nil {
				return err
			}
			restarts++
		}

		starts, err := t.Command.Starts()
		if err != nil {
			return err
		}
		if restarts >= starts {
			return nil
		}
		if time.Now().After(deadline) {
			return fmt.Errorf("%d of %d commands asked for a restart", restarts, starts)
		}
		time.Sleep(100 * time.Millisecond)
	}
}

// stallClient blocks all traffic between the run and its agent for a minute, or until the run ends.
func stallClient(ctx context.Context, t *Target) error {
	t.Proxy.pause()
	sleep(ctx, time.Minute)
	t.Proxy.resume()
	return nil
}

// partitionSites cuts the links between the cluster's sites for 30 seconds, or until the
// run ends.
func partitionSites(ctx context.Context, t *Target) error {
	if err := t.Cluster.Cut(); err != nil {
		return err
	}
	sleep(ctx, 30*time.Second)
	return t.Cluster.Heal()
}

func destroySessions(_ context.Context, t *Target) error {
	client := t.Cluster.Client("server-1")
	sessions, _, err := client.Session().List(nil)
	if err != nil {
		return err
	}
	if len(sessions) == 0 {
		return errors.New("there is no session to destroy")
	}

	var errs []error
	for _, session := range sessions {
		_, err := client.Session().Destroy(session.ID, nil)
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}

func deletePrefix(_ context.Context, t *Target) error {
	_, err := t.Cluster.Client("server-1").KV().DeleteTree("_rexec/", nil)
	return err
}
