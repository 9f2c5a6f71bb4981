package app

import (
	"testing"

	"github.com/consulexec/consulexec/cmd/consul-exec/internal/fixture"
)

func TestMaxOutputIsNoErrorButIsReported(t *testing.T) {
	const (
		flags = "-max-output=5 "
		rest  = " reached -max-output; any output beyond 5 bytes was discarded\n"
	)
	calls := []call{
		{flags: flags + "-nodes=web-1", stdout: web1Text + oneCompleted},
		{
			flags:  flags + "-nodes=a,web-1 -lines",
			stdout: "a: same \nweb-1: up\n",
			stderr: "truncated: a" + rest,
		},
		{flags: flags + "-nodes=a -format=raw", stdout: "same ", stderr: "truncated: a" + rest},
		{
			flags:  flags + "-nodes=a,b -format=diff",
			stdout: "……no differences……",
			stderr: "truncated: a,b" + rest,
		},
		{
			flags:  flags + "-nodes=a -format=json",
			stdout: `……{"type":"summary",…"truncated":true,…"output":"same "}]}` + "\n",
		},
		{flags: flags + "-nodes=a -dry-run", stdout: "……output limit: 5 bytes\n"},
		{flags: flags + "-nodes=a -dry-run -format=json", stdout: `…"max_output_bytes":5}` + "\n"},
	}
	withFleet(t, func(t *testing.T, p program) { p.check(t, calls...) },
		fixture.AnsweringNode("a", "same but a\n", 0),
		fixture.AnsweringNode("b", "same but b\n", 0))
}
