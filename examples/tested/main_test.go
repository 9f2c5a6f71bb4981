package main

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/exectest"
)

func TestListsNodesThatNeedARebootAndReportsThoseThatCannotTell(t *testing.T) {
	// The clock is simulated in here, so waiting for the silent node takes no time.
	synctest.Test(t, func(t *testing.T) {
		// A handler stands in for the command. It can inspect the job.
		needsReboot := func(_ context.Context, job *exectest.Job) int {
			if !strings.Contains(job.Command, "/run/reboot-required") {
				t.Errorf("got the command %q, want one that checks /run/reboot-required", job.Command)
			}
			fmt.Fprintln(job.Output, "yes")
			return 0 // the exit status
		}

		cluster := exectest.NewServer(
			exectest.Node("web-1", exectest.Run(needsReboot)),
			exectest.Node("web-2", exectest.Run(exectest.Answer("", 0))),
			exectest.Node("web-3", exectest.ExecDisabled()), // it never responds
			exectest.Node("web-4", exectest.Run(exectest.Answer("sh: cannot fork\n", 2))),
		)
		defer cluster.Close()

		got, err := nodesToReboot(t.Context(), consulexec.WithClient(cluster.Client()))

		if want := []string{"web-1"}; !slices.Equal(got, want) {
			t.Errorf("got the nodes %q, want %q", got, want)
		}
		for _, want := range []string{"no response from 1 of 4 nodes: web-3", "web-4: exit status 2"} {
			if err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("got the error %v, want one that says %q", err, want)
			}
		}
	})
}
