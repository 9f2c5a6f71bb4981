package app

import (
	"os"
	"testing"
	"testing/synctest"
	"time"
)

func TestInputIsNoticedAfterAFastRun(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		input, writer, err := os.Pipe()
		if err != nil {
			t.Fatal(err)
		}
		defer input.Close()
		defer writer.Close()

		app := &App{Stdin: input, inputDeadline: time.Now().Add(inputTimeout)}
		time.AfterFunc(300*time.Millisecond, func() { writer.WriteString("new\n") })
		if !app.hasLateInput() {
			t.Error("input that arrives 0.3 s after the end of the run is not noticed")
		}
	})
}
