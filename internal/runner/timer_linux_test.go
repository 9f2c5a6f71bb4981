package runner

import (
	"os"
	"testing"
	"time"
)

func TestTimeLimitSurvivesFaults(t *testing.T) {
	const limit = 2 * time.Second
	const timerStart = "run_timer() {\n"

	for _, test := range []struct {
		name   string
		inject func(a *agent)
	}{
		{
			name:   "each sleep is killed",
			inject: func(a *agent) { a.wrap("sleep", "case $1 in [1-3]) sleep 0.5; kill $$; esac") },
		},
		{
			name:   "sleep cannot start",
			inject: func(a *agent) { a.wrap("sleep", "case $1 in [1-3]) exit 127; esac") },
		},
		{
			name: "the timer cannot fork",
			inject: func(a *agent) {
				if os.Getuid() == 0 {
					a.uid = stranger // root has no limit
				}
				a.edits = append(a.edits, timerStart, timerStart+"ulimit -u 1 || ulimit -p 1\n")
			},
		},
	} {
		t.Run(test.name, func(t *testing.T) {
			eachShell(t, func(t *testing.T, sh shell) {
				a := newAgent(t, sh, "SHELL=/bin/sh")
				test.inject(a)

				start := time.Now()
				got := a.run(Spec{Command: "exec sleep 50", Timeout: limit}).wait()
				took := time.Since(start)
				if got.note.Status != StatusTimedOut || !got.note.TimedOut || took < limit {
					t.Errorf("got %+v after %v, want a timeout after %v", got, took, limit)
				}
				a.untilTrue("an end of the command", func() bool { return a.count("sleep 50") == 0 })
			})
		})
	}
}
