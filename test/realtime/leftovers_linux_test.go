package realtime

import (
	"os"
	"strings"
	"testing"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/exectest"
)

func TestFilesThatAScriptLeavesAreKeptAndReported(t *testing.T) {
	const script = "#!/bin/sh\n" + `cd "$(dirname "$0")" && echo data >backup.sql`

	tests := []struct {
		name        string
		options     []consulexec.Option
		wantWarning bool
	}{
		{name: "alone"},
		{name: "in batches", options: []consulexec.Option{consulexec.WithBatches("1")}, wantWarning: true},
		{
			name:        "in a deploy group",
			options:     []consulexec.Option{consulexec.WithDeployGroup("web")},
			wantWarning: true,
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			server := exectest.NewServer(exectest.Node("a", exectest.RealCommands()))
			defer server.Close()

			var backup string
			for _, call := range []string{"first", "repeated"} {
				var warning error
				onEvent := consulexec.OnEvent(func(event consulexec.Event) {
					if event.Type == consulexec.EventWarning && event.Node == "a" {
						warning = event.Err
					}
				})
				options := []consulexec.Option{consulexec.WithClient(server.Client()), withID, onEvent}
				options = append(options, test.options...)

				result, err := consulexec.Run(t.Context(), script, options...)

				if (err == nil) != test.wantWarning || (warning != nil) != test.wantWarning {
					t.Fatalf("the %s call has the error %v and the warning %v", call, err, warning)
				}
				checkText(t, "the state", string(result.Nodes[0].State), "succeeded")
				report := warning
				if !test.wantWarning {
					report = result.Nodes[0].Err
				}
				_, dir, _ := strings.Cut(report.Error(), "left files in ")
				dir, _, _ = strings.Cut(dir, ", which")
				backup = dir + "/backup.sql"
				data, _ := os.ReadFile(backup)
				checkText(t, backup, string(data), "data\n")
			}

			server.Close()
			if _, err := os.Stat(backup); err == nil {
				t.Errorf("%s still exists, want Close to remove it", backup)
			}
		})
	}
}
