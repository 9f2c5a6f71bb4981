package runner

// These tests are about the values of markers (is_valid_marker in common.sh). No other user can
// write to a state directory, so they check a second line of defence.

import (
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"
)

// codeInArithmetic creates the file "pwned" in TMPDIR if bash evaluates it in $(( )).
const codeInArithmetic = `x[$(cd $TMPDIR; id >pwned)0]`

func TestOnlyValuesThatTheRunnerWritesAreValid(t *testing.T) {
	notNumbers := []string{
		"*", "-1", "+1", "08", "1 2", "1\n", "1e3", "٣", "9999999999999999", codeInArithmetic,
	}

	tests := []struct {
		keys    []string
		valid   []string
		invalid []string // besides notNumbers
	}{
		{keys: []string{"agent"}, valid: []string{"1", "4194304"}, invalid: []string{"", "0"}},
		{
			keys:    []string{"supervisor", "session", "recorder", "discarder", "survivors", "group"},
			valid:   []string{"2", "4194304"},
			invalid: []string{"", "0", "1", "4294967297"},
		},
		{keys: []string{"exit"}, valid: []string{"0", "255"}, invalid: []string{"", "256"}},
		{keys: []string{"length"}, valid: []string{"", "0", "99999999999"}},
		{
			keys:    []string{"outcome"},
			valid:   []string{"never_started", "runner_died", "126-", "0-0", "255-99"},
			invalid: []string{"", "0", "-", "256-0", "0-1-2", "0-0,killed"},
		},
		{
			keys:    []string{"retention", "orphan_retention", "expires"},
			valid:   []string{"0", "2147483647"},
			invalid: []string{""},
		},
		{keys: []string{"unknown"}, invalid: []string{"1"}},
	}
	forEachShell(t, func(t *testing.T, sh shell) {
		check := func(key, value string, want bool) {
			script := joinFiles("common.sh") + `is_valid_marker "$@"`
			output, err := exec.Command(sh.path, "-c", script, "sh", key, value).CombinedOutput()
			if got := err == nil; got != want || len(output) > 0 {
				t.Errorf("%s-%s is valid: %v, with the output %q; want %v and none",
					key, value, got, output, want)
			}
		}

		check("query", newRunID()+"-12", true)
		for _, name := range []string{"", "*", "..", "a b"} {
			check("query", name, false)
		}

		for _, test := range tests {
			for _, key := range test.keys {
				for _, value := range test.valid {
					check(key, value, true)
				}
				for _, value := range append(test.invalid, notNumbers...) {
					check(key, value, false)
				}
			}
		}
	})
}

func TestJobsIgnoreInvalidMarkers(t *testing.T) {
	// Each of these would come after the real marker, and so replace it.
	markers := []string{
		"exit-" + codeInArithmetic, "exit-999", "length-x", "outcome-x", "session-x", "supervisor-x",
	}
	forEachShell(t, func(t *testing.T, sh shell) {
		a := newAgent(t, sh, shellIsSh)
		job := a.startCommand(Spec{Command: pausingCommand})
		a.awaitReady()
		for _, marker := range markers {
			writeFile(t, onlyMatch(t, a.tmp, stateDirPattern(job.runID)), marker, "")
		}

		want := Trailer{Status: statusSIGTERM, Length: 2, Killed: true}
		a.startKill(job.runID).check("", want)

		job.check("a\n", want)
		a.checkNothingIsLeft() // which includes "pwned"
	})
}

func TestSweeperIgnoresInvalidMarkers(t *testing.T) {
	forEachShell(t, func(t *testing.T, sh shell) {
		a := newAgent(t, sh)
		a.useSweeperClock()
		job := a.startCommand(Spec{Command: ":", Retention: 24 * time.Hour})
		job.wait()
		a.createStateDir("invalid", a.checksum(job.runID),
			"retention-"+codeInArithmetic, "orphan_retention-08", "expires-"+codeInArithmetic)

		a.sweepAt(0)
		a.sweepAt(time.Hour)

		a.checkHasForgotten("the run with invalid markers", "invalid")
		if _, err := os.Stat(filepath.Join(a.tmp, "pwned")); err == nil {
			t.Error("the code in a marker has run, want it never to")
		}
	})
}
