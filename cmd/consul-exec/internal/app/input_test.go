package app

import (
	"fmt"
	"os"
	"testing"
	"testing/synctest"
	"time"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/cmd/consul-exec/internal/cmdline"
	"github.com/consulexec/consulexec/cmd/consul-exec/internal/fixture"
	"github.com/consulexec/consulexec/cmd/consul-exec/internal/screen"
)

func TestSlowInputIsRefusedBeforeTheRun(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		input, writer, err := os.Pipe()
		if err != nil {
			t.Fatal(err)
		}
		defer input.Close()
		defer writer.Close()

		app := &App{Config: &cmdline.Config{Command: "x"}, Screen: new(screen.Screen), Stdin: input}
		time.AfterFunc(900*time.Millisecond, func() { writer.WriteString("new\n") })
		fixture.CheckMatches(t, "the error", fmt.Sprint(app.checkIgnoredInput()), "nothing ran: …has data…")
	})
}

// Earlier releases ran such a command without -stdin-file, as the library does.
func TestNullDeviceResumesARunThatHadNoInput(t *testing.T) {
	withFleet(t, func(t *testing.T, p program) {
		const command = "cat >f"
		_, err := consulexec.Run(t.Context(), command, consulexec.WithClient(p.cluster.Client()),
			consulexec.WithID("a", time.Hour), consulexec.WithNodes("web-1"))
		if err != nil {
			t.Fatal(err)
		}

		got := p.run(t, "-id=a", "-nodes=web-1,web-2", "-stdin-file="+os.DevNull, command)
		if got.status != 0 {
			t.Errorf("got %+v, want a success", got)
		}
		for _, node := range []string{"web-1", "web-2"} {
			if got := p.cluster.Executions(node); got != 1 {
				t.Errorf("%s ran the command %d times, want once", node, got)
			}
		}
	})
}
