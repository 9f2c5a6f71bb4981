package app

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/cmd/consul-exec/internal/cmdline"
	"github.com/consulexec/consulexec/cmd/consul-exec/internal/format"
)

const (
	// followInterval is about as often as the lock holder writes to the record.
	followInterval = time.Second

	// nodesPerInterval limits the load on Consul, which sends the whole record each time. This
	// many nodes take about 1 MB of it.
	nodesPerInterval = 5000

	// followGrace is how long a run may be unknown or unattended. That is enough for a call that
	// has just been started, or that a loop repeats, to take the lock.
	followGrace = 5 * time.Second

	// followOutageLimit outlasts the two minutes for which a run itself survives an outage.
	followOutageLimit = 5 * time.Minute
)

// follow carries out -follow.
func (a *App) follow(ctx context.Context) int {
	last, err := a.awaitRecord(ctx)
	if err != nil {
		return a.failToRead(ctx, err)
	}
	if hasSettled(last) {
		return a.printStatus(last)
	}

	last, err = a.printChanges(ctx, last)
	if err != nil {
		return a.failToRead(ctx, err)
	}
	if a.Config.Format != cmdline.FormatJSON {
		a.Screen.Print("\n")
	}
	return a.printStatus(last)
}

// hasSettled reports whether -follow expects no further change of a run.
func hasSettled(status *consulexec.RunStatus) bool {
	isBeingKilled := status.State == consulexec.RunStopped && status.Running > 0
	return !isActive(status) && !isBeingKilled && !isUnattended(status)
}

// isUnattended reports whether a run has work left, and no call that does it. That is also so for a
// moment while Stop takes the lock over, when the nodes that are running count as lost.
func isUnattended(status *consulexec.RunStatus) bool {
	if status.State != consulexec.RunStopped {
		return status.State == consulexec.RunInterrupted
	}
	isLost := func(node consulexec.NodeResult) bool { return node.State == consulexec.StateLost }
	return status.Running == 0 && slices.ContainsFunc(status.Nodes, isLost)
}

// awaitRecord returns the first status of the run. It waits a little if the ID is unknown.
func (a *App) awaitRecord(ctx context.Context) (*consulexec.RunStatus, error) {
	start := time.Now()
	for {
		status, err := consulexec.Status(ctx, a.Config.ViewedID, a.options...)
		if !errors.Is(err, consulexec.ErrUnknownID) || time.Since(start) >= followGrace {
			return status, err
		}
		if err := sleep(ctx, followInterval); err != nil {
			return nil, err
		}
	}
}

// printChanges prints a status and each change of it, until the run has settled or has stayed
// unattended. It returns the last status.
func (a *App) printChanges(
	ctx context.Context, status *consulexec.RunStatus,
) (*consulexec.RunStatus, error) {
	var previous *consulexec.RunStatus
	var unattendedAt time.Time // when the run last became unattended

	for {
		a.printChange(format.NewChange(previous, status, time.Now()))

		wasUnattended := previous != nil && isUnattended(previous)
		if isUnattended(status) && !wasUnattended {
			unattendedAt = time.Now()
		}
		isAbandoned := isUnattended(status) && time.Since(unattendedAt) >= followGrace
		if hasSettled(status) || isAbandoned {
			return status, nil
		}

		intervals := 1 + len(status.Nodes)/nodesPerInterval
		if err := sleep(ctx, time.Duration(intervals)*followInterval); err != nil {
			return nil, err
		}

		next, err := a.readAgain(ctx)
		if err != nil {
			return nil, err
		}
		previous = status
		status = next
	}
}

func (a *App) printChange(change format.Change) {
	if change.IsEmpty() {
		return
	}
	if a.Config.Format == cmdline.FormatJSON {
		change.PrintJSON(a.Screen)
		return
	}
	change.Print(a.Screen)
}

// readAgain returns the status of a run that has been seen before. It survives an outage of Consul.
func (a *App) readAgain(ctx context.Context) (*consulexec.RunStatus, error) {
	start := time.Now()
	status, err := consulexec.Status(ctx, a.Config.ViewedID, a.options...)

	isOutage := errors.Is(err, consulexec.ErrUnavailable) && ctx.Err() == nil
	if isOutage {
		a.Screen.Log(fmt.Sprintf("%v; trying again for up to %.0f minutes",
			err, followOutageLimit.Minutes()))
	}
	for errors.Is(err, consulexec.ErrUnavailable) && time.Since(start) < followOutageLimit {
		if err := sleep(ctx, followInterval); err != nil {
			return nil, err
		}
		status, err = consulexec.Status(ctx, a.Config.ViewedID, a.options...)
	}
	if isOutage && err == nil {
		a.Screen.Log("Consul answers again")
	}

	if errors.Is(err, consulexec.ErrUnknownID) {
		return nil, errors.New("the record of the ID is gone; " +
			"a call deletes it if it ends before any node has started the command")
	}
	return status, err
}

// sleep waits for a time, or returns the error of the context.
func sleep(ctx context.Context, d time.Duration) error {
	select {
	case <-ctx.Done():
		return ctx.Err()
	case <-time.After(d):
		return nil
	}
}
