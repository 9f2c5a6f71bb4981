package main

import (
	"runtime"
	"testing"

	"github.com/consulexec/consulexec/exectest"
)

// TestCommandFlags runs real commands with what the flags give them.
func TestCommandFlags(t *testing.T) {
	t.Parallel()
	if runtime.GOOS == "windows" {
		t.Skip("exectest runs commands with /bin/sh")
	}
	env, input := file(t, "\ufeff# secrets\r\n\r\nA=from file\r\nB=x=#y \nC=\n"), file(t, "in\nput")
	srv := newServer(t, exectest.Node("a"))
	for _, test := range []struct {
		args          []string
		stdin, stdout string
	}{
		{args: []string{"-env", "A=given", "-env-file=" + env, "-env=C=c", `echo "$A|$B|$C"`}, stdout: "from file|x=#y |c\n"},
		{args: []string{"-env-file=-", "-env=A=given", `echo "$A|$B"`}, stdin: "A=a\nB=b", stdout: "given|b\n"},
		{args: []string{"-stdin-file=" + input, "cat"}, stdout: "in\nput"},
		{args: []string{"-stdin-file=-", "cat"}, stdin: "from here\n", stdout: "from here\n"},
		{args: []string{"-shell=/bin/sh", "-env=SHELL=/bin/false", "echo $0"}, stdout: "/bin/sh\n"},
	} {
		if got := call(t, srv, new(screen), test.stdin, append([]string{"-format=raw"}, test.args...)...); got != (outcome{stdout: test.stdout}) {
			t.Errorf("%q: %+v, want %q", test.args, got, test.stdout)
		}
	}
}
