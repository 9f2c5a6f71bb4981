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
			stdout: "==> a,b (2): …0 (only the first 5 bytes)\nno differences in the first 5 bytes …\n…\n",
			stderr: "truncated: a,b" + rest,
		},
		{
			flags:  flags + "-nodes=a,b,web-1 -format=group",
			stdout: "==> a,b (2): …0 (only the first 5 bytes)\n    same \n==> web-1 (1)" + exited0 + anyText,
			stderr: "truncated: a,b" + rest,
		},
		{flags: flags + "-nodes=a,b -id=cut", stdout: anyText, stderr: anyText},
		{
			name:   "the limit of an earlier call",
			flags:  "-nodes=a,b -id=cut -format=diff",
			stdout: "…\nno differences in the first 5 bytes …\n…\n",
			stderr: anyText,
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

func TestMaxOutputOfAnEarlierCallIsReported(t *testing.T) {
	const (
		flags   = "-id=limited -nodes=a -format=raw"
		warning = "warning: the output of a is truncated to 5 bytes, " +
			"because the call that started the command used -max-output\n"
		replayed = "replayed: a …\n"
	)
	withFleet(t, func(t *testing.T, p program) {
		p.mustEndWith(t, 0, flags+" -max-output=5 x")

		p.check(t,
			call{flags: flags + " -max-output=5", stdout: "same ", stderr: replayed + "truncated: a …\n"},
			call{flags: flags + " -max-output=1K", stdout: "same ", stderr: replayed + warning},
			call{flags: flags, stdout: "same ", stderr: replayed + warning},
		)

		got := p.mustEndWith(t, 0, "-output-of=limited -format=raw")
		fixture.CheckMatches(t, "stderr of -output-of", got.stderr, warning)
	}, fixture.AnsweringNode("a", "same but a\n", 0))
}
