package main

import (
	"errors"
	"flag"
	"regexp"
	"strings"
	"testing"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec"
)

// problem returns what is wrong with a command line, as the program prints it.
// Standard input is empty.
func problem(args ...string) string {
	job, err := parse(args, strings.NewReader(""))
	if err == nil {
		_, err = consulexec.New(job.command, append(job.options, consulexec.WithClient(new(api.Client)))...)
	}
	return inFlags(err)
}

func TestBadFlags(t *testing.T) {
	broken := file(t, "secret\nb[1\n")
	for _, test := range []struct {
		args string
		want []string
	}{
		{"", []string{"Must specify a command to execute"}},
		{"- a", []string{"standard input is empty"}},
		{"-shell=false - x", []string{"-shell=false"}},
		{"-nonsense x", []string{"flag provided but not defined: -nonsense"}},
		{"-node=( x", []string{`-node="("`, "missing closing )"}},
		{"-service=x -tag=[ x", []string{`-tag="["`, "missing closing ]"}},
		{"-tag=blue x", []string{`-tag="blue": needs -service`}},
		{"-prefix=../x x", []string{`-prefix="../x"`}},
		{"-shell=2 x", []string{`"2"`, "-shell", "path"}},
		{"-stale=2 x", []string{`"2"`, "-stale"}},
		{"-kill-on-cancel=2 x", []string{`"2"`, "-kill-on-cancel"}},
		{"-wait=soon x", []string{`"soon"`, "-wait"}},
		{"-wait=99ms x", []string{"-wait=99ms", "under 100ms"}},
		{"-wait-repl=soon x", []string{`"soon"`, "-wait-repl"}},
		{"-nodes=, x", []string{`","`, "-nodes", "names no node"}},
		{"-nodes=web-[1 x", []string{"-nodes", `"web-[1"`}},
		{"-nodes-file=" + file(t, "\n # nobody\n") + " x", []string{"-nodes-file", "names no node"}},
		{"-nodes-file=" + broken + " x", []string{"-nodes-file", `"b[1"`}},
		{"-nodes-file=/nowhere/at/all x", []string{"/nowhere/at/all", "-nodes-file"}},
		{"-nodes-file=- x", []string{"-nodes-file", "names no node"}},
		{"-batches=1,,2 x", []string{`-batches=""`, "a number of nodes"}},
		{"-concurrency=0 x", []string{"-concurrency=0"}},
		{"-concurrency=some x", []string{`"some"`, "-concurrency", "number"}},
		{"-max-failures=10% x", []string{`"10%"`, "-max-failures"}},
		{"-recovery=-1s x", []string{"-recovery=-1s"}},
		{"-command-timeout=10 x", []string{`"10"`, "-command-timeout"}},
		{"-max-nodes=0 x", []string{"-max-nodes=0"}},
		{"-id-ttl=1h x", []string{"-id-ttl", "-id"}},
		{"-id=a -id-ttl=0 x", []string{"-id-ttl", `"0"`, "1h"}},
		{"-stop=a x", []string{"-stop", "no command"}},
		{"-stop=a -list", []string{"-stop", "-list"}},
		{"-service-name=a/../b x", []string{`-service-name="a/../b"`}},
		{"-healthy-service=web x", []string{"not defined: -healthy-service", "-service-name"}},
		{"-node=a -node=b x", []string{`"b"`, "-node", "given twice"}},
		{"-service=a -service=b x", []string{"-service", "given twice"}},
		{"-service=a -tag=b -tag=c x", []string{"-tag", "given twice"}},
		{"-filter=a -filter=b x", []string{"-filter", "given twice"}},
		{"-max-nodes=1 -max-nodes=2 x", []string{"-max-nodes", "given twice"}},
		{"-env=secret x", []string{"-env", "NAME=VALUE"}},
		{"-env=a-b=secret x", []string{"-env", "NAME=VALUE"}},
		{"-env-file=" + broken + " x", []string{"-env-file", "line 1", "NAME=VALUE"}},
		{"-env-file=" + file(t, "A=1\n# a key\nsecret+/==\n") + " x", []string{"-env-file", "line 3"}},
		{"-env-file=" + file(t, "A=1\nB=secret\x00\n") + " x", []string{"-env", "B", "NUL"}},
		{"-env-file=" + file(t, "A=1\n# B\nB=\"secret\"\n") + " x", []string{"-env-file", "line 3", "value of B is in quotation marks"}},
		{"-env-file=" + file(t, "A='secret'\n") + " x", []string{"-env-file", "line 1", "value of A is in quotation marks"}},
		{"-stdin-file=/nowhere/at/all x", []string{"/nowhere/at/all", "-stdin-file"}},
		{"-stdin-file=- -env-file=- x", []string{"-env-file", "twice"}},
		{"-stdin-file=- -", []string{"twice"}},
		{"-format=xml x", []string{`"xml"`, "-format", "raw"}},
		{"x -node=y", []string{"-node", "after the command", "--"}},
		{"-kill-on-cancel -node a x -kill-on-cancel", []string{"-kill-on-cancel", "after the command"}},
		{"x y --list z", []string{"-list", "after the command"}},
		{"- -lines", []string{"-lines", "after the command"}},
		{"-shell=false x -token y", []string{"-token", "after the command"}},
		{"-demo -http-addr=127.0.0.1:1 x", []string{"-demo", "-http-addr"}},
		{"-token=t -demo x", []string{"-demo", "-token"}},
		{"-demo -datacenter=dc1 x", []string{"-demo", "-datacenter"}},
	} {
		got := problem(strings.Fields(test.args)...)
		for _, want := range test.want {
			if !strings.Contains(got, want) {
				t.Errorf("%s: %q lacks %q", test.args, got, want)
			}
		}
		if strings.Contains(got, "With") {
			t.Errorf("%s: the error names an option of the library: %s", test.args, got)
		}
		if strings.Contains(got, "secret") {
			t.Errorf("%s: the error tells a secret: %s", test.args, got)
		}
	}
	for _, name := range []string{
		"node", "service", "tag", "service-name", "filter", "max-nodes", "nodes", "nodes-file", "datacenter",
		"prefix", "shell", "env", "env-file", "stdin-file", "format", "failed-file",
	} {
		if got := problem("-"+name+"=", "x"); !strings.Contains(got, "flag -"+name) && !strings.Contains(got, "for -"+name) {
			t.Errorf("an empty -%s: %q", name, got)
		}
	}
	if got := problem("-token=", "-http-addr=", "-demo", "x"); got != "" {
		t.Errorf("empty flags that say how to reach Consul: %s", got)
	}
}

// TestPattern wants an error for regular expressions that select more nodes than
// was meant.
func TestPattern(t *testing.T) {
	for value, want := range map[string]string{
		"db*":               "'^db'; if not, write '(db*)'",
		"web-*":             "'^web-'; if not",
		"^web-*$":           "'^web-'; if not",
		"*.example":         `'\.example$'`,
		"*db*":              "'db'",
		"web-*.example.com": `'^web-.*\.example\.com$'; if not`,
		"*":                 "'.'",
		"db-[12]*":          "'^db-[12]'; if not",
		"db-1?":             "'^db-1.$'; if not",
		"db-*|web-1":        "'^db-|web-1'; if not",
		"db.*?":             "",
		"^":                 "matches every name",
		"web|":              "matches every name",
		"(b*)":              "matches every name",
		"(db*)":             "",
		"db.*":              "",
		".*":                "",
		"^.*$":              "",
		"^$":                "", // no node
		".":                 "",
		"web-[0-9]*$":       "",
		"^(web|db)-[12]$":   "",
		"prod-?web":         "",
		"a.example.com":     "",
		"(":                 "", // the library says what is wrong
	} {
		_, err := pattern(value)
		if (err != nil) != (want != "") || err != nil && !strings.Contains(err.Error(), want) {
			t.Errorf("%s: error %v, want %q", value, err, want)
		}
		if err != nil && strings.Contains(err.Error(), "(*") {
			t.Errorf("%s: the error proposes what is no regular expression: %v", value, err)
		}
	}
	for _, name := range []string{"-node", "-service", "-tag"} {
		if got := problem(name+"=db*", "x"); !strings.Contains(got, "'^db'") {
			t.Errorf("%s=db*: %s", name, got)
		}
	}
}

// TestWords wants an error for words that the shell on the nodes would take
// apart.
func TestWords(t *testing.T) {
	for _, test := range []struct {
		args    []string
		refused string
		command string
	}{
		{args: []string{"rm", "-rf", "/a b/c"}, refused: `"/a b/c"`},
		{args: []string{"/a b/run", "x"}, refused: `"/a b/run"`},
		{args: []string{"rm", "-rf", ""}, refused: `""`},
		{args: []string{"echo", "$HOME"}, refused: `"$HOME"`},
		{args: []string{"ls", "*.log"}, refused: `"*.log"`},
		{args: []string{"a", "&&", "b"}, refused: `"&&"`},
		{args: []string{"a", "it's"}, refused: `"it's"`},
		{args: []string{"a", "~/x"}, refused: `"~/x"`},
		{args: []string{"a", "x=~/x"}, refused: `"x=~/x"`},
		{args: []string{"rm", "/x/{a,b}"}, refused: `"/x/{a,b}"`},
		{args: []string{"a", "x\ny"}, refused: `"x\ny"`},
		{args: []string{"ls '/a b/c' && echo $HOME"}, command: "ls '/a b/c' && echo $HOME"},
		{args: []string{"-shell=false", "ls", "/a b/c", ""}, command: `exec "$@"`},
		{args: []string{"git", "-C", "/x", "show", "--stat=80", "HEAD~1"}, command: "git -C /x show --stat=80 HEAD~1"},
		{args: []string{"A=1", "env"}, command: "A=1 env"},
		{args: []string{"find", ".", "-exec", "ls", "{}", "+"}, command: "find . -exec ls {} +"},
	} {
		job, err := parse(test.args, nil)
		switch {
		case test.refused == "" && (err != nil || job.command != test.command):
			t.Errorf("%q: command %+v, error %v", test.args, job, err)
		case test.refused != "" && (err == nil || !strings.Contains(err.Error(), test.refused) || !strings.Contains(err.Error(), "one quoted word") || !strings.Contains(err.Error(), "-shell=false")):
			t.Errorf("%q: error %v", test.args, err)
		}
	}
}

// TestHelp wants help that fits a terminal of 80 columns, and has
// every flag.
func TestHelp(t *testing.T) {
	p := &parser{FlagSet: flag.NewFlagSet("", flag.ContinueOnError), job: &job{consul: new(api.Config)}}
	p.define()
	p.VisitAll(func(f *flag.Flag) {
		if !regexp.MustCompile(`(?m)^  (-.*, )?-` + f.Name + `[ =,\n]`).MatchString(help) {
			t.Errorf("-h lacks -%s", f.Name)
		}
	})
	for line := range strings.Lines(help) {
		if len(line) > 81 {
			t.Errorf("is too long: %s", line)
		}
	}
}

func TestInFlags(t *testing.T) {
	for text, want := range map[string]string{
		`WithMaxNodes(3): the nodes are not known`:                          `-max-nodes=3: the nodes are not known`,
		`WithNodeRegexp("(") and WithNodes(2 names)`:                        `-node="(" and -nodes=2 names`,
		`(WithFilter("Node == \"WithTagRegexp(x)\" or WithNodeRegexp"), x)`: `(-filter="Node == \"WithTagRegexp(x)\" or WithNodeRegexp", x)`,
		`is nologin: see WithShell`:                                         `is nologin: see -shell`,
		`WithoutDiscovery: only the nodes`:                                  `-without-discovery: only the nodes`,
		`is usually off: see WithoutServers)`:                               `is usually off: see -without-servers)`,
		`2 are down (WithoutDown leaves them out)`:                          `2 are down (-without-down leaves them out)`,
		`WithService takes an exact name: see WithServiceIDRegexp`:          `-service-name takes an exact name: see -service`,
		`NotWithNodeRegexp("a") stays`:                                      `NotWithNodeRegexp("a") stays`,
	} {
		if got := inFlags(errors.New(text)); got != want {
			t.Errorf("%s: %s, want %s", text, got, want)
		}
	}
	if got := inFlags(nil); got != "" {
		t.Errorf("no error has the text %q", got)
	}
}
