package runner

import (
	"bytes"
	"strings"
	"testing"
)

func TestTrailerIsFormattedAndParsed(t *testing.T) {
	tests := []struct {
		name    string
		trailer Trailer
		text    string
	}{
		{
			name:    "never started",
			trailer: Trailer{NeverStarted: true, Length: -1},
			text:    "never_started",
		},
		{
			name:    "runner died",
			trailer: Trailer{RunnerDied: true, Length: -1},
			text:    "runner_died",
		},
		{
			name:    "runner died with a flag",
			trailer: Trailer{RunnerDied: true, Survivors: true, Length: -1},
			text:    "runner_died,survivors",
		},
		{
			name:    "status and length",
			trailer: Trailer{Status: 3, Length: 99},
			text:    "3-99",
		},
		{
			name:    "unknown length",
			trailer: Trailer{Length: -1},
			text:    "0-",
		},
		{
			name:    "leftovers",
			trailer: Trailer{FilesLeft: true, StderrCut: true, FilesDir: "/a:b,killed"},
			text:    "0-0,files_left,stderr_cut:/a:b,killed",
		},
		{
			name: "several flags",
			trailer: Trailer{
				Status:     124,
				TimedOut:   true,
				OutputHeld: true,
				Survivors:  true,
				OverLimit:  true,
				OutputLost: true,
			},
			text: "124-0,timed_out,output_held,survivors,over_limit,output_lost",
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			wantFrame := "\x00consulexec-id " + test.text + "\x00"
			if got := string(test.trailer.Text("id")); got != wantFrame {
				t.Errorf("Text = %q, want %q", got, wantFrame)
			}

			got, ok := ParseTrailer([]byte(test.text + "\x00"))
			if !ok || got != test.trailer {
				t.Errorf("ParseTrailer(%q) = %+v, %v; want %+v, true", test.text, got, ok, test.trailer)
			}
		})
	}
}

func TestMalformedTrailerIsRejected(t *testing.T) {
	tests := []struct {
		name string
		text string
	}{
		{name: "nothing", text: ""},
		{name: "empty frame", text: "\x00"},
		{name: "not terminated", text: "3-99"},
		{name: "no length", text: "3\x00"},
		{name: "status is no number", text: "x-99\x00"},
		{name: "length is no number", text: "3-x\x00"},
		{name: "text after the frame", text: "3-99,\x00more"},
		{name: "unknown flag", text: "3-99,what\x00"},
		{name: "flag with a suffix", text: "3-99,over_limits\x00"},
		{name: "directory without leftovers", text: "3-99:/a\x00"},
		{name: "empty directory", text: "3-99,files_left:\x00"},
		{name: "directory that is too long", text: "3-99,files_left:" + strings.Repeat("/", 401) + "\x00"},
		{name: "flags out of order", text: "3-99,over_limit,output_held\x00"},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			if got, ok := ParseTrailer([]byte(test.text)); ok {
				t.Errorf("ParseTrailer(%q) = %+v, want it rejected", test.text, got)
			}
		})
	}
}

// Whatever follows a mark, ParseTrailer and ParseStderr never both accept it, and what they return
// survives being printed again. MayEnd is true for each beginning of the printed form, so that no part of it
// is taken for output.
func FuzzFramesSurviveBeingPrintedAgain(f *testing.F) {
	seeds := []string{
		"3-99\x00",
		"0-\x00",
		"never_started\x00",
		"runner_died,survivors\x00",
		"9223372036854775807-9223372036854775807," +
			"killed,timed_out,output_held,survivors,over_limit,output_lost,start_failed\x00",
		"stderr 4\x00a\x00b\n",
		"stderr -1\x00",
		"stderr 99999999\x00",
	}
	for _, seed := range seeds {
		f.Add([]byte(seed))
	}

	const id = "b0366596-e2a0-171c-ef02-4ae5490f6a53" // a real one, because the length of the mark counts

	f.Fuzz(func(t *testing.T, text []byte) {
		trailer, isTrailer := ParseTrailer(text)
		stderr, length := ParseStderr(text)
		if isTrailer && length >= 0 {
			t.Errorf("%q is both a trailer and the frame of standard error", text)
		}
		if length > MaxStderr+MaxFrameLen {
			t.Errorf("ParseStderr(%q) has the length %d, which the runner never prints", text, length)
		}

		trailer.Length = max(trailer.Length, -1) // every negative length means that it is unknown
		printed := bytes.TrimPrefix(trailer.Text(id), Mark(id))
		if got, ok := ParseTrailer(printed); !ok || got != trailer {
			t.Errorf("ParseTrailer(%q) = %+v, %v; want %+v, true", printed, got, ok, trailer)
		}
		checkMayEnd(t, printed)

		if len(stderr) > MaxStderr {
			return // the runner would shorten it
		}
		printed = bytes.TrimPrefix(StderrFrame(id, stderr), Mark(id))
		if got, length := ParseStderr(printed); !bytes.Equal(got, stderr) || length != len(stderr) {
			t.Errorf("ParseStderr(%q) = %q, %d; want %q and its length", printed, got, length, stderr)
		}
		checkMayEnd(t, append(printed, trailer.Text(id)...))
	})
}

// checkMayEnd checks that MayEnd is true for text, and for each of its beginnings.
func checkMayEnd(t *testing.T, text []byte) {
	t.Helper()
	for i := range len(text) + 1 {
		if !MayEnd(text[:i]) {
			t.Fatalf("MayEnd(%q) = false, want true for the beginning of %q", text[:i], text)
		}
	}
}
