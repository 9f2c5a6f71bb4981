package runner

import (
	"encoding/json"
	"strings"
	"testing"
	"time"
)

func TestSeconds(t *testing.T) {
	for timeout, want := range map[time.Duration]string{
		0: "", 1: "1", time.Second: "1", time.Second + 1: "2", 90 * time.Minute: "5400", 1<<63 - 1: "2147483647",
	} {
		if got := seconds(timeout); got != want {
			t.Errorf("%v: %q, want %q", timeout, got, want)
		}
	}
}

// TestJob checks that a job is small, and has no secret in its arguments.
func TestJob(t *testing.T) {
	spec := Spec{Command: "#!/bin/sh\nsecret", Args: []string{"secret"}, Stdin: []byte("secret"), Env: map[string]string{"A": "secret"}}
	document, err := json.Marshal(spec.Job("id", "name")) // the data are in base64
	if err != nil || len(document) > 32<<10 || strings.Contains(string(document), "secret") {
		t.Errorf("error %v, %d bytes: %.500s", err, len(document), document)
	}
}

// The launcher passes the job's text on as an environment variable.
func TestLargestJobsFitOneArgument(t *testing.T) {
	word := strings.Repeat(`'"`, MaxShellLen/2) // twice as long when quoted
	for name, spec := range map[string]Spec{
		"longest inline command": {Command: strings.Repeat("x", maxInlineCommand-2), Shell: word},
		"only quotes":            {Command: strings.Repeat(`'"`, maxInlineCommand/2), Shell: word},
		"longest #! line":        {Command: "#!" + word + " " + word},
	} {
		spec.Reason = word // far more than WithReason allows
		variable := "consulexec=" + spec.Job("id", "1").Args[4]
		if len(variable) > MaxArgLen {
			t.Errorf("%s: got %d bytes, want at most %d", name, len(variable), MaxArgLen)
		}
	}
}

func TestInterpreter(t *testing.T) {
	for script, want := range map[string][2]string{
		"#!/bin/sh":                  {"/bin/sh"},
		"#!/bin/sh\n#!/bin/false":    {"/bin/sh"},
		"#! \t/bin/sh \t\n":          {"/bin/sh"},
		"#!/bin/sh -e -u\n":          {"/bin/sh", "-e -u"},
		"#!/usr/bin/env \t python3 ": {"/usr/bin/env", "python3"},
		"#!/bin/sh\r\n":              {"/bin/sh\r"},
		"#!/bin/sh\x00x":             {"/bin/sh"},
		"#!sh\n":                     {"./sh"},
		"#!\n":                       {},
	} {
		interpreter, word, err := Interpreter(script)
		if err != nil || interpreter != want[0] || word != want[1] {
			t.Errorf("%q: %q, %q, error %v, want %q", script, interpreter, word, err, want)
		}
	}
	if _, _, err := Interpreter("#!/bin/s\xffh\n"); err == nil {
		t.Error("no error for a line that is not UTF-8")
	}
}

// TestNote writes notes and reads them.
func TestNote(t *testing.T) {
	for text, note := range map[string]Trailer{
		"never_started":         {NeverStarted: true, Length: -1},
		"runner_died":           {RunnerDied: true, Length: -1},
		"runner_died,survivors": {RunnerDied: true, Survivors: true, Length: -1},
		"3-99":                  {Status: 3, Length: 99},
		"0-":                    {Length: -1},
		"124-0,timed_out,output_held,survivors,over_limit,output_lost": {Status: 124, TimedOut: true, OutputHeld: true, Survivors: true, OverLimit: true, OutputLost: true},
	} {
		if got := string(note.Text("id")); got != "\x00consulexec-id "+text+"\x00" {
			t.Errorf("%+v: %q, want %q", note, got, text)
		}
		if got, ok := ParseTrailer([]byte(text + "\x00")); !ok || got != note {
			t.Errorf("%q: %+v, %v, want %+v", text, got, ok, note)
		}
	}
	for _, text := range []string{"", "\x00", "3-99", "3\x00", "x-99\x00", "3-x\x00", "3-99,\x00more", "3-99,what\x00", "3-99,over_limits\x00", "3-99,over_limit,output_held\x00"} {
		if note, ok := ParseTrailer([]byte(text)); ok {
			t.Errorf("%q is taken for %+v", text, note)
		}
	}
}
