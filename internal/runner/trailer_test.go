package runner

import "testing"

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
