package app

import (
	"os"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/consulexec/consulexec/cmd/consul-exec/internal/fixture"
	"github.com/consulexec/consulexec/cmd/consul-exec/internal/screen"
)

func TestInputIsNoticedAfterAFastRun(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		input, writer, err := os.Pipe()
		if err != nil {
			t.Fatal(err)
		}
		defer input.Close()
		defer writer.Close()

		var stderr strings.Builder
		app := &App{
			Screen:        &screen.Screen{Stderr: &stderr},
			Stdin:         input,
			inputDeadline: time.Now().Add(inputTimeout),
		}
		time.AfterFunc(300*time.Millisecond, func() { writer.WriteString("new\n") })
		app.awaitLateInput()
		app.awaitLateInput()
		fixture.CheckMatches(t, "stderr", stderr.String(), inputWarning+"\n")
	})
}
