package cmdline

import (
	"flag"
	"strings"
	"testing"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/cmd/consul-exec/internal/fixture"
)

// refusal returns what the parser or the library says about a command line, or "" if both
// accept it. Standard input is empty.
func refusal(args ...string) string {
	cfg, err := Parse(args, strings.NewReader(""))
	if err == nil {
		cfg.Options = append(cfg.Options, consulexec.WithClient(&api.Client{}), cfg.WithFlagNames())
		if cfg.Nodes != nil {
			cfg.Options = append(cfg.Options, consulexec.WithNodes(cfg.Nodes...))
		}
		_, err = consulexec.New(cfg.Command, cfg.Options...)
	}
	if err == nil {
		return ""
	}
	return err.Error()
}

// checkRefusals checks the errors for command lines, which are the keys of the map. The
// values are patterns for a part of the error: see [fixture.Matches].
func checkRefusals(t *testing.T, refusals map[string]string) {
	t.Helper()

	for args, want := range refusals {
		got := refusal(strings.Fields(args)...)
		what := "the error for " + args
		fixture.CheckMatches(t, what, got, fixture.AnyText+want+fixture.AnyText)

		// No error names an option of the library, or quotes a value that may be secret.
		fixture.CheckOmits(t, what, got, "With", "secret")
	}
}

func TestBadCommandsAreRefused(t *testing.T) {
	checkRefusals(t, map[string]string{
		"":                 "Must specify a command to execute",
		"- a":              "standard input is empty",
		"-shell=false - x": "-shell=false",
		"-stop=a x":        "-stop takes no command",
		"-stop=a -list":    "-list does not go with -stop",
	})
}

func TestFlagsAfterTheCommandAreRefused(t *testing.T) {
	checkRefusals(t, map[string]string{
		"x -node=y":               "-node after the command…--",
		"x y --list z":            "-list after the command",
		"- -lines":                "-lines after the command",
		"-shell=false x -token y": "-token after the command",

		"-kill-on-cancel -node a x -kill-on-cancel": "-kill-on-cancel after the command",
	})
}

func TestUnknownFlagsAreRefused(t *testing.T) {
	checkRefusals(t, map[string]string{
		"-nonsense x":            "flag provided but not defined: -nonsense",
		"-timeout=5s x":          "did you mean -command-timeout?",
		"--json x":               "did you mean -format=json?",
		"-concurency=2 x":        "did you mean -concurrency?",
		"-failures=2 x":          "did you mean -max-failures?",
		"-healthy-service=web x": "not defined: -healthy-service…-service-name",
	})
}

func TestBadSelectionsAreRefused(t *testing.T) {
	emptyList := fixture.TempFile(t, "\n # nobody\n")
	brokenList := fixture.TempFile(t, "secret\nb[1\n")

	checkRefusals(t, map[string]string{
		"-node=( x":              `-node='('…missing closing )`,
		"-service=x -tag=[ x":    `-tag='['…missing closing ]`,
		"-tag=blue x":            `-tag=blue: needs -service`,
		"-service-name=a/../b x": `-service-name=a/../b: `,
		"-max-nodes=0 x":         "-max-nodes=0",
		"-nodes=, x":             `","…-nodes: names no node`,
		"-nodes=web-[1 x":        `-nodes: "web-[1"`,

		"-nodes-file=" + emptyList + " x":  "-nodes-file: names no node",
		"-nodes-file=" + brokenList + " x": `-nodes-file: line 2: "b[1"`,
		"-nodes-file=/nowhere/at/all x":    "-nodes-file: …/nowhere/at/all",
		"-nodes-file=- x":                  "-nodes-file: names no node",

		"-node=a -node=b x":           `-node is given twice…"b"`,
		"-service=a -service=b x":     "-service is given twice",
		"-service=a -tag=b -tag=c x":  "-tag is given twice",
		"-filter=a -filter=b x":       "-filter is given twice",
		"-max-nodes=1 -max-nodes=2 x": "-max-nodes is given twice",
	})
}

func TestBadValuesAreRefused(t *testing.T) {
	checkRefusals(t, map[string]string{
		"-prefix=../x x":        `-prefix=../x: `,
		"-shell=2 x":            `"2"…-shell…path`,
		"-stale=2 x":            `"2"…-stale`,
		"-kill-on-cancel=2 x":   `"2"…-kill-on-cancel: want true`,
		"-wait=soon x":          `"soon"…-wait`,
		"-wait=99ms x":          "-wait=99ms…under 100ms",
		"-wait-repl=soon x":     `"soon"…-wait-repl: want a time`,
		"-batches=1,,2 x":       `-batches=''…a number of nodes`,
		"-concurrency=0 x":      "-concurrency=0",
		"-concurrency=some x":   `"some"…-concurrency…number`,
		"-max-failures=10% x":   `"10%"…-max-failures`,
		"-recovery=-1s x":       "-recovery=-1s",
		"-command-timeout=10 x": `"10"…-command-timeout: needs a unit: write 10s, 10m or 10h`,
		"-id=a -id-ttl=7d x":    `"7d"…-id-ttl: the largest unit is h: write 168h`,
		"-recovery=5min x":      `"5min"…-recovery: want a time…such as 90s`,
		"-without-down=yes x":   `"yes"…-without-down: want true, false or no value`,
		"-id=a -id-ttl=0 x":     `"0"…-id-ttl…1h`,
		"-format=xml x":         `"xml"…-format…raw`,
	})
}

func TestBadCombinationsAreRefused(t *testing.T) {
	checkRefusals(t, map[string]string{
		"-only-new x":                    "-only-new…-id",
		"-id-ttl=1h x":                   "-id-ttl…-id",
		"-demo -http-addr=127.0.0.1:1 x": "-demo…-http-addr",
		"-token=t -demo x":               "-demo…-token",
		"-demo -datacenter=dc1 x":        "-demo…-datacenter",
	})
}

func TestBadVariablesAndInputAreRefused(t *testing.T) {
	withEnvFile := func(content string) string {
		return "-env-file=" + fixture.TempFile(t, content) + " x"
	}

	checkRefusals(t, map[string]string{
		"-env=secret x":     "-env…NAME=VALUE",
		"-env=a-b=secret x": "-env…NAME=VALUE",

		withEnvFile("secret\nb[1\n"):              "-env-file: line 1…NAME=VALUE",
		withEnvFile("A=1\n# a key\nsecret+/==\n"): "-env-file: line 3",
		withEnvFile("A=1\nB=secret\x00\n"):        "-env-file: line 2…NUL",
		withEnvFile("A=1\n# B\nB=pa$secret\n"):    "-env-file: line 3…single quotes",
		withEnvFile(" \r\n"):                      "-env-file: is empty",

		"-stdin-file=/nowhere/at/all x": "-stdin-file: …/nowhere/at/all",
	})
}

func TestEmptyValuesAreRefused(t *testing.T) {
	names := []string{
		"node", "service", "tag", "service-name", "filter", "max-nodes", "nodes", "nodes-file",
		"datacenter", "prefix", "shell", "dir", "env", "env-file", "stdin-file", "format", "failed-file",
	}
	for _, name := range names {
		fixture.CheckContains(t, "the error for an empty -"+name, refusal("-"+name+"=", "x"), " -"+name+":")
	}
}

func TestEmptyConnectionFlagsHaveNoEffect(t *testing.T) {
	if got := refusal("-token=", "-http-addr=", "-demo", "x"); got != "" {
		t.Errorf("error %q, want none", got)
	}
}

func TestEveryEntryOfTheTableIsComplete(t *testing.T) {
	for _, f := range Flags() {
		if f.Summary == "" || f.set == nil {
			t.Errorf("-%s lacks its summary or its setter", f.Name)
		}
		if (f.chooses == nil) == (f.modes == nil) {
			t.Errorf("-%s: want either modes or chooses", f.Name)
		}
	}
}

func TestSubcommandsAreCommandsOnlyAfterDoubleDash(t *testing.T) {
	checkRefusals(t, map[string]string{
		"help":            flag.ErrHelp.Error(),
		"-node=a help me": flag.ErrHelp.Error(),
		"-reason -- help": flag.ErrHelp.Error(),
		"version 2":       "takes no arguments…put --",
		"completion":      "needs a shell…put --",
		"completion csh":  "needs a shell",
	})

	for _, command := range []string{"help", "version", "completion bash"} {
		cfg, err := Parse(strings.Fields("-verbose -- "+command), nil)
		if err != nil || cfg.Command != command {
			t.Errorf("after --: command %q, error %v; want %q", cfg.Command, err, command)
		}
	}
}
