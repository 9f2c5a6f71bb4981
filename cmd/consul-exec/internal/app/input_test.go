package app

import (
	"fmt"
	"os"
	"testing"
	"testing/synctest"
	"time"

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

		app := &App{Config: new(cmdline.Config), Screen: new(screen.Screen), Stdin: input}
		time.AfterFunc(900*time.Millisecond, func() { writer.WriteString("new\n") })
		fixture.CheckMatches(t, "the error", fmt.Sprint(app.checkIgnoredInput()), "standard input has data…")
	})
}
