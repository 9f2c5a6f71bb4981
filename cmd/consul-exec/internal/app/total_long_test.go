// The race detector would make this test take minutes.

//go:build long && !race

package app

import (
	"context"
	"io"
	"strings"
	"testing"

	"github.com/consulexec/consulexec/cmd/consul-exec/internal/cmdline"
	"github.com/consulexec/consulexec/cmd/consul-exec/internal/fixture"
	"github.com/consulexec/consulexec/cmd/consul-exec/internal/screen"
	"github.com/consulexec/consulexec/exectest"
)

func TestOnlyTheJSONSummaryLimitsTheTotalOfOutput(t *testing.T) {
	floods := func(_ context.Context, job *exectest.Job) int {
		mebibyte := strings.Repeat(strings.Repeat("x", 1023)+"\n", 1024)
		for range 257 {
			io.WriteString(job.Output, mebibyte)
		}
		return 0
	}

	withFleet(t, func(t *testing.T, p program) {
		for _, format := range cmdline.Formats {
			cfg, err := cmdline.Parse([]string{"-nodes=floods", "-format=" + string(format), "x"}, nil)
			if err != nil {
				t.Fatal(err)
			}
			var stderr strings.Builder
			s := &screen.Screen{Stdout: io.Discard, Stderr: &stderr}

			status := (&App{Config: cfg, Client: p.cluster.Client(), Screen: s}).Run(t.Context())

			wantStatus := statusOK
			if format == cmdline.FormatJSON {
				wantStatus = statusIncomplete
				fixture.CheckContains(t, "stderr", stderr.String(), "other than json", "-max-output")
			}
			if status != wantStatus {
				t.Errorf("%s: status %d with %q, want %d", format, status, stderr.String(), wantStatus)
			}
		}
	}, exectest.Node("floods", exectest.Run(floods)))
}
