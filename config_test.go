package consulexec

import (
	"log/slog"
	"math"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/consulexec/consulexec/internal/runner"
	"github.com/consulexec/consulexec/internal/wire"
)

// testConfig returns the config of a simple command with valid options.
func testConfig(t testing.TB, options ...Option) *config {
	t.Helper()
	return configForCommand(t, "x", options...)
}

// configForCommand returns the config of a valid command with valid options.
func configForCommand(t testing.TB, command string, options ...Option) *config {
	t.Helper()

	c, errs := newConfig(command, options)
	if len(errs) > 0 {
		t.Fatalf("newConfig returned the errors %v, want none", errs)
	}
	return c
}

// checkEqual reports an error if got is not want. what names the value.
func checkEqual[T comparable](t *testing.T, what string, got, want T) {
	t.Helper()
	if got != want {
		t.Errorf("%s: got %v, want %v", what, got, want)
	}
}

func TestDefaultsAreAsDocumented(t *testing.T) {
	c := testConfig(t)

	checkEqual(t, "heartbeat", c.Heartbeat, 2*time.Second)
	checkEqual(t, "ack timeout", c.AckTimeout, 5*time.Second)
	checkEqual(t, "lost timeout", c.LostTimeout, 15*time.Second)
	checkEqual(t, "prefix", c.Prefix, "_rexec")
	checkEqual(t, "minimum number of nodes", c.MinNodes, 0)
	checkEqual(t, "recovery time with an ID", testConfig(t, WithID("a", time.Hour)).Recovery, 2*time.Minute)
}

func TestNodeIsLostAfterFiveHeartbeats(t *testing.T) {
	c := testConfig(t, WithHeartbeat(time.Minute))
	checkEqual(t, "lost timeout", c.LostTimeout, 5*time.Minute)
}

func TestLongestDurationsDoNotOverflow(t *testing.T) {
	const year = 365 * 24 * time.Hour

	tests := []struct {
		name   string
		option Option
	}{
		{name: "WithRecovery", option: WithRecovery(math.MaxInt64)},
		{name: "WithHeartbeat", option: WithHeartbeat(math.MaxInt64)},
		{name: "WithID", option: WithID("x", math.MaxInt64)},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			c := testConfig(t, test.option)

			if c.Spec.Retention < year {
				t.Errorf("nodes remember the run for %v, want at least a year", c.Spec.Retention)
			}
			if end := time.Now().Add(c.Spec.Retention); end.Before(time.Now()) {
				t.Errorf("nodes remember the run until %v, want a time in the future", end)
			}
			if c.LostTimeout <= 0 {
				t.Errorf("the lost timeout is %v, want a positive one", c.LostTimeout)
			}
		})
	}
}

func TestNewRejectsInvalidCommand(t *testing.T) {
	const (
		hasCRLF        = `command: its lines end in \r`
		shebangHasCRLF = `command: its #! line ends in \r`
		shebangIsLate  = "command: its #! comes after white space or a byte-order mark"
		noInterpreter  = "command: its #! line names no interpreter"
	)

	tests := []struct {
		name    string
		command string
		want    string // part of the error's text
	}{
		{name: "empty", command: "", want: "command: is empty"},
		{name: "blank", command: " \n", want: "command: is empty"},
		{name: "NUL", command: "a\x00b", want: "command: has a NUL byte"},

		{name: "CR at the end", command: "uptime\r", want: hasCRLF},
		{name: "CRLF after the last line", command: "echo 'a'\r\nuptime\r\n", want: hasCRLF},
		{name: "CRLF after the first line", command: "set -e\r\nuptime", want: hasCRLF},
		{name: "CRLF in a script", command: "#!/bin/bash\r\ntrue\r\n", want: shebangHasCRLF},
		{name: "CR after the shebang", command: "#!/bin/bash\r", want: shebangHasCRLF},

		{name: "newline before the shebang", command: "\n#!/usr/bin/python3\nprint()", want: shebangIsLate},
		{name: "BOM before the shebang", command: "\ufeff#!/bin/sh\ntrue", want: shebangIsLate},
		{name: "spaces before the shebang", command: " \t\ufeff\u00a0#!/bin/sh\ntrue", want: shebangIsLate},

		{name: "empty shebang", command: "#!", want: noInterpreter},
		{name: "blank shebang", command: "#! \nls", want: noInterpreter},
		{
			name:    "shebang is not UTF-8",
			command: "#!/bin/\xff\nls",
			want:    "command: its #! line is not valid UTF-8",
		},
		{
			name:    "shebang too long",
			command: "#!/bin/sh -" + strings.Repeat("x", maxArgLen),
			want:    "command: its #! line is too long",
		},
		{
			name:    "shebang leaves no room for the runner",
			command: "#!/bin/sh -" + strings.Repeat("x", 120_000),
			want:    "command: its #! line is too long",
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			checkNewFails(t, test.command, nil, test.want)
		})
	}
}

func TestNewAcceptsIntendedCarriageReturns(t *testing.T) {
	t.Run("in a string", func(t *testing.T) {
		configForCommand(t, "printf 'GET / HTTP/1.0\r\n\r\n' | nc localhost 80")
	})
	t.Run("for another shell", func(t *testing.T) {
		configForCommand(t, "import os\r\nprint(1)\r\n", WithArgs("-"), WithShell("python3"))
	})
}

func TestNewRejectsOptionsThatScriptCannotUse(t *testing.T) {
	const script = "#!/bin/sh\nls"

	t.Run("shell", func(t *testing.T) {
		checkNewFails(t, script, []Option{WithShell("/bin/bash")},
			`WithShell("/bin/bash")`, "#! line names the interpreter")
	})
	t.Run("argument too long", func(t *testing.T) {
		checkNewFails(t, script, []Option{WithArgs("a", strings.Repeat("x", maxArgLen+1))},
			"WithArgs: argument 2 has 131072 bytes", "131071", "WithStdin")
	})
}

func TestNewRejectsConflictingOptions(t *testing.T) {
	const (
		needsNodes   = ": needs to know the nodes: give WithNodes"
		needsCatalog = ": needs Consul's catalog: drop WithoutDiscovery"
	)

	tests := []struct {
		name    string
		options []Option
		want    []string // parts of the error's text
	}{
		{
			name:    "tag without a service",
			options: []Option{WithTagRegexp("v1")},
			want:    []string{`WithTagRegexp("v1"): needs WithServiceIDRegexp`},
		},
		{
			name:    "minimum above the maximum",
			options: []Option{WithMaxNodes(2), WithMinNodes(3)},
			want:    []string{"WithMinNodes(3): want no more than WithMaxNodes(2)"},
		},
		{
			name:    "ID with WithKillOnCancel",
			options: []Option{WithID("a", time.Hour), WithKillOnCancel()},
			want:    []string{`WithID("a"): can't be combined with WithKillOnCancel`},
		},
		{
			name:    "healthy deadline alone",
			options: []Option{WithBatches("1"), WithHealthyDeadline(time.Minute)},
			want:    []string{"WithHealthyDeadline(1m0s): needs WithMinHealthyTime"},
		},
		{
			name:    "minimum healthy time without batches",
			options: []Option{WithConcurrency(1), WithMinHealthyTime(time.Second)},
			want:    []string{"WithMinHealthyTime(1s): needs WithBatches"},
		},
		{
			name: "minimum healthy time without the catalog",
			options: []Option{
				WithNodes("a"), WithoutDiscovery(), WithBatches("1"), WithMinHealthyTime(time.Second),
			},
			want: []string{"WithMinHealthyTime(1s): needs Consul's catalog"},
		},
		{
			name:    "minimum healthy time for a service without a name",
			options: []Option{WithServiceIDRegexp("web"), WithBatches("1"), WithMinHealthyTime(time.Second)},
			want:    []string{"WithMinHealthyTime(1s): would ignore the checks of the service"},
		},
		{
			name:    "no replay without an ID",
			options: []Option{WithoutReplay()},
			want:    []string{"WithoutReplay: needs WithID"},
		},
		{
			name:    "failure limit that could stop nothing",
			options: []Option{WithMaxFailures(1)},
			want:    []string{"WithMaxFailures(1): would stop nothing"},
		},
		{
			name:    "concurrency without known nodes",
			options: []Option{WithConcurrency(2), WithoutDiscovery()},
			want:    []string{"WithConcurrency(2)" + needsNodes},
		},
		{
			name:    "failure limit without known nodes",
			options: []Option{WithMaxFailures(2), WithoutDiscovery()},
			want:    []string{"WithMaxFailures(2)" + needsNodes},
		},
		{
			name:    "node limit without known nodes",
			options: []Option{WithMaxNodes(2), WithoutDiscovery()},
			want:    []string{"WithMaxNodes(2)" + needsNodes},
		},
		{
			name:    "filter without the catalog",
			options: []Option{WithFilter(`Node == "a"`), WithoutDiscovery()},
			want:    []string{`WithFilter("Node == \"a\"")` + needsCatalog},
		},
		{
			name:    "filter and names without the catalog",
			options: []Option{WithFilter(`Node == "a"`), WithNodes("a"), WithoutDiscovery()},
			want:    []string{`WithFilter("Node == \"a\"")` + needsCatalog},
		},
		{
			name:    "service without the catalog",
			options: []Option{WithService("web"), WithoutDiscovery()},
			want:    []string{`WithService("web")` + needsCatalog},
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			checkNewFails(t, "uptime", test.options, test.want...)
		})
	}
}

func TestNewRejectsSelectionThatFitsNoEvent(t *testing.T) {
	node := func(length int) Option { return WithNodeRegexp(strings.Repeat("a", length)) }
	service := func(length int) Option { return WithServiceIDRegexp(strings.Repeat("b", length)) }
	tag := func(length int) Option { return WithTagRegexp(strings.Repeat("c", length)) }
	prefix := func(length int) Option { return WithPrefix(strings.Repeat("p", length)) }

	tests := []struct {
		name    string
		options []Option
		want    []string // parts of the error's text
	}{
		{
			name:    "node name",
			options: []Option{WithNodes("a", strings.Repeat("b", 400))},
			want:    []string{"WithNodes(2 names)", "bbb", "116 bytes too long", "512"},
		},
		{
			name:    "node regexp",
			options: []Option{node(400)},
			want:    []string{`WithNodeRegexp("aaa`, "73 bytes too long", "512"},
		},
		{
			name:    "node and service together",
			options: []Option{node(200), service(200)},
			want:    []string{`WithNodeRegexp("aaa`, `WithServiceIDRegexp("bbb`, "too long"},
		},
		{
			name:    "service and tag together",
			options: []Option{node(1), service(200), tag(200)},
			want:    []string{`WithTagRegexp("ccc`, "too long"},
		},
		{
			name:    "prefix and node together",
			options: []Option{prefix(190), node(210)},
			want:    []string{`WithPrefix("ppp`, `WithNodeRegexp("aaa`, "too long"},
		},
		{
			name:    "service in a rolling run",
			options: []Option{WithConcurrency(2), service(400)},
			want:    []string{`WithServiceIDRegexp("bbb`, "too long"},
		},
		{
			name:    "prefix and service with a catalog filter",
			options: []Option{WithFilter(`Node == "a"`), prefix(190), service(210)},
			want:    []string{`WithServiceIDRegexp("bbb`, "too long"},
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			checkNewFails(t, "uptime", test.options, test.want...)
		})
	}
}

func TestNewReportsAllProblemsAtOnce(t *testing.T) {
	checkNewFails(t, "", []Option{WithMinNodes(-2), WithMaxOutput(-3), nil},
		"WithMinNodes(-2)", "WithMaxOutput(-3)", "Option 3", "command: is empty")
}

func TestNewAcceptsValidOptions(t *testing.T) {
	tests := []struct {
		name    string
		options []Option
	}{
		{name: "values without effect", options: []Option{WithMinNodes(0), WithArgs()}},
		{
			name: "all regexps",
			options: []Option{
				WithNodeRegexp("^web-"), WithServiceIDRegexp("web"), WithTagRegexp("v[0-9]"), WithMinNodes(3),
			},
		},
		{
			name:    "shortest durations",
			options: []Option{WithHeartbeat(wire.MinHeartbeat), WithAckTimeout(time.Millisecond)},
		},
		{name: "long heartbeat", options: []Option{WithHeartbeat(time.Hour)}},
		{
			name:    "long node regexp, if events carry names instead",
			options: []Option{WithNodeRegexp(strings.Repeat("a", 400)), WithConcurrency(1)},
		},
		{
			name:    "rolling run on named nodes without the catalog",
			options: []Option{WithNodes("a"), WithoutDiscovery(), WithConcurrency(100), WithMaxFailures(1)},
		},
		{
			name: "healthy deadline that is shorter than the minimum time",
			options: []Option{
				WithService("web"), WithServiceIDRegexp("web"), WithBatches("1"), WithConcurrency(2),
				WithMinHealthyTime(time.Minute), WithHealthyDeadline(time.Second),
			},
		},
		{name: "prefix and datacenter", options: []Option{WithPrefix("ops/exec"), WithDatacenter("dc2")}},
		{
			name:    "logger and a callback twice",
			options: []Option{WithLogger(slog.Default()), OnSubmit(func() {}), OnSubmit(func() {})},
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			if _, err := New("uptime", test.options...); err != nil {
				t.Errorf("New returned the error %q, want none", err)
			}
		})
	}
}

func TestPlainCommandBecomesJobWithoutRunner(t *testing.T) {
	longest := strings.Repeat("x", maxArgLen)

	tests := []struct {
		name    string
		command string
		options []Option
		want    runner.Job
	}{
		{name: "command", command: "x", want: runner.Job{Command: "x"}},
		{name: "longest command", command: longest, want: runner.Job{Command: longest}},
		{name: "leading minus is no shell option", command: "-x", want: runner.Job{Command: " -x"}},
		{name: "leading plus is no shell option", command: "+x", want: runner.Job{Command: " +x"}},
		{
			name:    "arguments",
			command: "x",
			options: []Option{WithArgs("", "it's", "ü\n$a")},
			want:    runner.Job{Command: `set -- '' "it's" 'ü` + "\n" + `$a'; x`},
		},
		{
			name:    "arguments replaced by none",
			command: "x",
			options: []Option{WithArgs("a"), WithArgs()},
			want:    runner.Job{Command: "x"},
		},
		{
			name:    "shell",
			command: "x",
			options: []Option{WithShell("powershell")},
			want:    runner.Job{Args: []string{"powershell", "-c", "x", "powershell"}},
		},
		{
			name:    "shell and arguments",
			command: "x",
			options: []Option{WithShell("fish"), WithArgs("a", "")},
			want:    runner.Job{Args: []string{"fish", "-c", "x", "fish", "a", ""}},
		},
		{
			name:    "options that ask nothing of the node",
			command: "x",
			options: []Option{WithoutOutput(), WithEnv(nil), WithStdin([]byte("y")), WithStdin([]byte{})},
			want:    runner.Job{Command: "x"},
		},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			c := configForCommand(t, test.command, test.options...)
			if c.Spec.NeedsRunner() {
				t.Fatal("the command needs the runner, want a plain job")
			}

			if got := c.Spec.Job("id", "1"); !reflect.DeepEqual(got, test.want) {
				t.Errorf("got the job %.300q, want %.300q", got, test.want)
			}
		})
	}
}

func TestRunnerIsUsedIfAgentAloneIsNotEnough(t *testing.T) {
	tests := []struct {
		name    string
		command string
		options []Option
	}{
		{name: "command too long", command: strings.Repeat("x", maxArgLen+1)},
		{name: "command is not UTF-8", command: "\xff"},
		{name: "script", command: "#!/bin/sh"},
		{
			name:    "arguments too long once quoted",
			command: "x",
			options: []Option{WithArgs("a", strings.Repeat(`'"`, 50000))},
		},
		{name: "argument is not UTF-8", command: "x", options: []Option{WithArgs("\xff")}},
		{name: "WithEnv", command: "x", options: []Option{withVariable("A", "1")}},
		{name: "WithStdin", command: "x", options: []Option{WithStdin([]byte("x"))}},
		{name: "WithMaxOutput", command: "x", options: []Option{WithMaxOutput(0)}},
		{name: "WithLiveOutput", command: "x", options: []Option{WithLiveOutput()}},
		{name: "WithStderr", command: "x", options: []Option{WithStderr()}},
		{name: "WithCommandTimeout", command: "x", options: []Option{WithCommandTimeout(time.Minute)}},
		{name: "WithKillOnCancel", command: "x", options: []Option{WithKillOnCancel()}},
		{name: "WithRecovery", command: "x", options: []Option{WithRecovery(time.Minute)}},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			c := configForCommand(t, test.command, test.options...)
			if !c.Spec.NeedsRunner() {
				t.Error("got a plain job, want the runner")
			}
		})
	}
}
