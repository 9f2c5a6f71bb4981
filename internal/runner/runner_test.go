package runner

import "testing"

func TestInterpreterIsParsedAsLinuxDoes(t *testing.T) {
	tests := []struct {
		name         string
		script       string
		want         string
		wantArgument string
	}{
		{name: "no newline", script: "#!/bin/sh", want: "/bin/sh"},
		{name: "only the first line counts", script: "#!/bin/sh\n#!/bin/false", want: "/bin/sh"},
		{name: "blanks around the path", script: "#! \t/bin/sh \t\n", want: "/bin/sh"},
		{
			name:         "two options are one argument",
			script:       "#!/bin/sh -e -u\n",
			want:         "/bin/sh",
			wantArgument: "-e -u",
		},
		{
			name:         "blanks around the argument",
			script:       "#!/usr/bin/env \t python3 ",
			want:         "/usr/bin/env",
			wantArgument: "python3",
		},
		{name: "a carriage return is part of the path", script: "#!/bin/sh\r\n", want: "/bin/sh\r"},
		{name: "a NUL byte terminates the line", script: "#!/bin/sh\x00x", want: "/bin/sh"},
		{name: "a name is not searched in PATH", script: "#!sh\n", want: "./sh"},
		{name: "an empty line", script: "#!\n", want: ""},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			got, gotArgument, err := Interpreter(test.script)
			if err != nil || got != test.want || gotArgument != test.wantArgument {
				t.Errorf("Interpreter(%q) = %q, %q, %v; want %q, %q, nil",
					test.script, got, gotArgument, err, test.want, test.wantArgument)
			}
		})
	}
}

func TestInterpreterHasToBeUTF8(t *testing.T) {
	const script = "#!/bin/s\xffh\n"
	if got, _, err := Interpreter(script); err == nil {
		t.Errorf("Interpreter(%q) = %q, want an error", script, got)
	}
}
