package consulexec

import (
	"errors"
	"fmt"
	"log/slog"
	"reflect"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/consulexec/consulexec/internal/runner"
)

// testConfig returns the config of a command with options.
func testConfig(t testing.TB, options ...Option) *config {
	t.Helper()
	c, errs := newConfig("x", options)
	if len(errs) > 0 {
		t.Fatal(errs)
	}
	return c
}

func TestNewRefuses(t *testing.T) {
	tests := []struct {
		command string
		options []Option
		want    []string // in the error's text
	}{
		{"", nil, []string{"command: is empty"}},
		{" \n", nil, []string{"command: is empty"}},
		{"a\x00b", nil, []string{"command: has a NUL byte"}},
		{"#!/bin/bash\r\ntrue\r\n", nil, []string{`command: its #! line ends in \r`}},
		{"uptime\r", nil, []string{`command: its lines end in \r`}},
		{"echo 'a'\r\nuptime\r\n", nil, []string{`command: its lines end in \r`}},
		{"set -e\r\nuptime", nil, []string{`command: its lines end in \r`}},
		{"#!/bin/bash\r", nil, []string{`command: its #! line ends in \r`}},
		{"\n#!/usr/bin/python3\nprint()", nil, []string{"command: its #! comes after white space"}},
		{"\ufeff#!/bin/sh\ntrue", nil, []string{"command: its #! comes after white space or a byte-order mark"}},
		{" \t\ufeff\u00a0#!/bin/sh\ntrue", nil, []string{"command: its #! comes after white space"}},
		{"#!", nil, []string{"command: its #! line names no interpreter"}},
		{"#! \nls", nil, []string{"command: its #! line names no interpreter"}},
		{"#!/bin/\xff\nls", nil, []string{"command: its #! line is not valid UTF-8"}},
		{"#!/bin/sh -" + strings.Repeat("x", 131071), nil, []string{"command: its #! line is too long"}},
		{"#!/bin/sh\nls", []Option{WithArgs("a", strings.Repeat("x", 131072))}, []string{"WithArgs: argument 2 has 131072 bytes", "131071", "WithStdin"}},
		{"x", []Option{WithArgs("ls", "", "a\x00b")}, []string{"WithArgs: argument 3 has a NUL byte"}},
		{"#!/bin/sh\nls", []Option{WithShell("/bin/bash")}, []string{`WithShell("/bin/bash")`, "#! line names the interpreter"}},
		{"x", []Option{WithShell("")}, []string{`WithShell("")`, "empty"}},
		{"x", []Option{WithShell("/bin/\xff")}, []string{`WithShell("/bin/\xff")`, "UTF-8"}},
		{"x", []Option{WithShell("/bin/\x00")}, []string{`WithShell("/bin/\x00")`, "NUL"}},
		{"x", []Option{WithShell(strings.Repeat("x", 131072))}, []string{"WithShell: has 131072 bytes"}},
		{"x", []Option{WithEnv(map[string]string{"": "x"})}, []string{`WithEnv: variable ""`, "not a name"}},
		{"x", []Option{WithEnv(map[string]string{"1A": "x"})}, []string{`WithEnv: variable "1A"`, "not a name"}},
		{"x", []Option{WithEnv(map[string]string{"A-B": "x"})}, []string{`WithEnv: variable "A-B"`, "not a name"}},
		{"x", []Option{WithEnv(map[string]string{"Ä": "x"})}, []string{`WithEnv: variable "Ä"`, "not a name"}},
		{"x", []Option{WithEnv(map[string]string{"A\n": "x"})}, []string{`WithEnv: variable "A\n"`, "not a name"}},
		{"x", []Option{WithEnv(map[string]string{"A": "\x00"})}, []string{"WithEnv: variable A: its value has a NUL byte"}},
		{"x", []Option{WithEnv(map[string]string{"A": "\xff"})}, []string{"WithEnv: variable A: its value is not valid UTF-8"}},
		{"x", []Option{WithEnv(map[string]string{"A": strings.Repeat("x", 131070)})}, []string{"WithEnv: variable A: has 131072 bytes"}},
		{"x", []Option{WithMaxOutput(-1)}, []string{"WithMaxOutput(-1)", "negative"}},
		{"x", []Option{nil}, []string{"Option 1: is nil"}},
		{"x", []Option{WithNodeRegexp("(")}, []string{`WithNodeRegexp("(")`, "missing closing"}},
		{"x", []Option{WithServiceIDRegexp("[")}, []string{`WithServiceIDRegexp("[")`}},
		{"x", []Option{WithServiceIDRegexp("a"), WithTagRegexp("*")}, []string{`WithTagRegexp("*")`}},
		{"x", []Option{WithTagRegexp("v1")}, []string{`WithTagRegexp("v1")`, "WithService"}},
		{"x", []Option{WithNodeRegexp("")}, []string{`WithNodeRegexp("")`, "empty"}},
		{"x", []Option{WithServiceIDRegexp("")}, []string{`WithServiceIDRegexp("")`, "empty"}},
		{"x", []Option{WithFilter("((((((( Node == 1 )))))))")}, []string{`WithFilter("(((`, "more than 6 deep"}},
		{"x", []Option{WithNodes()}, []string{"WithNodes()", "no name"}},
		{"x", []Option{WithNodes("a", "")}, []string{`WithNodes(["a" ""])`, "empty"}},
		{"x", []Option{WithNodes("a\xff")}, []string{`"a\xff"`, "UTF-8"}},
		{"x", []Option{WithNodes("a", strings.Repeat("b", 400))}, []string{"WithNodes(2 names)", "bbb", "116 bytes too long", "512"}},
		{"x", []Option{WithNodeRegexp(strings.Repeat("a", 400))}, []string{"WithNodeRegexp(\"aaa", "73 bytes too long", "512"}},
		{"x", []Option{WithNodeRegexp(strings.Repeat("a", 200)), WithServiceIDRegexp(strings.Repeat("b", 200))}, []string{"WithNodeRegexp(\"aaa", "WithServiceIDRegexp(\"bbb", "too long"}},
		{"x", []Option{WithNodeRegexp("a"), WithServiceIDRegexp(strings.Repeat("b", 200)), WithTagRegexp(strings.Repeat("c", 200))}, []string{"WithTagRegexp(\"ccc", "too long"}},
		{"x", []Option{WithPrefix(strings.Repeat("p", 190)), WithNodeRegexp(strings.Repeat("a", 210))}, []string{"WithPrefix(\"ppp", "WithNodeRegexp(\"aaa", "too long"}},
		{"x", []Option{WithConcurrency(2), WithServiceIDRegexp(strings.Repeat("b", 400))}, []string{"WithServiceIDRegexp(\"bbb", "too long"}},
		{"x", []Option{WithConcurrency(0)}, []string{"WithConcurrency(0)"}},
		{"x", []Option{WithConcurrency(2), WithoutDiscovery()}, []string{"WithConcurrency(2)", "WithNodes"}},
		{"x", []Option{WithMaxFailures(2), WithoutDiscovery()}, []string{"WithMaxFailures(2)", "WithNodes"}},
		{"x", []Option{WithMaxFailures(0)}, []string{"WithMaxFailures(0)"}},
		{"x", []Option{WithCommandTimeout(0)}, []string{"WithCommandTimeout(0s)"}},
		{"x", []Option{WithCommandTimeout(300)}, []string{"WithCommandTimeout(300ns)", "want a unit"}},
		{"x", []Option{WithRecovery(60)}, []string{"WithRecovery(60ns)", "want a unit"}},
		{"x", []Option{WithAckTimeout(999 * time.Microsecond)}, []string{"WithAckTimeout(999µs)", "want a unit"}},
		{"x", []Option{WithHeartbeat(2)}, []string{"WithHeartbeat(2ns)", "want a unit"}},
		{"x", []Option{WithMinNodes(-1)}, []string{"WithMinNodes(-1)"}},
		{"x", []Option{WithHeartbeat(99 * time.Millisecond)}, []string{"WithHeartbeat(99ms)", "100ms"}},
		{"x", []Option{WithHeartbeat(0)}, []string{"WithHeartbeat(0s)"}},
		{"x", []Option{WithAckTimeout(0)}, []string{"WithAckTimeout(0s)"}},
		{"x", []Option{WithPrefix("")}, []string{`WithPrefix("")`, "empty"}},
		{"x", []Option{WithMaxNodes(0)}, []string{"WithMaxNodes(0)", "not positive"}},
		{"x", []Option{WithMaxNodes(2), WithMinNodes(3)}, []string{"WithMinNodes(3)", "WithMaxNodes(2)"}},
		{"x", []Option{WithMaxNodes(2), WithoutDiscovery()}, []string{"WithMaxNodes(2)", "WithNodes"}},
		{"x", []Option{WithPrefix("a/../../b")}, []string{`WithPrefix("a/../../b")`}},
		{"x", []Option{WithDatacenter("")}, []string{`WithDatacenter("")`}},
		{"x", []Option{WithFilter("")}, []string{`WithFilter("")`, "empty"}},
		{"x", []Option{WithFilter(" \n")}, []string{`WithFilter(" \n")`, "empty"}},
		{"x", []Option{WithFilter(`Node == "a"`), WithoutDiscovery()}, []string{`WithFilter("Node == \"a\"")`, "WithoutDiscovery"}},
		{"x", []Option{WithFilter(`Node == "a"`), WithNodes("a"), WithoutDiscovery()}, []string{"WithFilter", "WithoutDiscovery"}},
		{"x", []Option{WithService("")}, []string{`WithService("")`, "empty"}},
		{"x", []Option{WithService("../agent/self")}, []string{`WithService("../agent/self")`, "clean path"}},
		{"x", []Option{WithService("a\u00a0b")}, []string{`WithService("a\u00a0b")`, "printed"}},
		{"x", []Option{WithService("a//b")}, []string{`WithService("a//b")`, "clean path"}},
		{"x", []Option{WithService("web"), WithoutDiscovery()}, []string{`WithService("web")`, "WithoutDiscovery"}},
		{"x", []Option{WithFilter(`Node == "a"`), WithPrefix(strings.Repeat("p", 190)), WithServiceIDRegexp(strings.Repeat("a", 210))}, []string{"WithServiceIDRegexp(\"aaa", "too long"}},
		{"x", []Option{WithToken("")}, []string{`WithToken("")`, "empty"}},
		{"x", []Option{WithToken("sesame\n")}, []string{"WithToken: has a character"}},
		{"x", []Option{WithToken("sesäme")}, []string{"WithToken: has a character"}},
		{"x", []Option{WithClient(nil)}, []string{"WithClient(nil)"}},
		{"x", []Option{WithLogger(nil)}, []string{"WithLogger(nil)"}},
		{"x", []Option{OnSubmit(nil)}, []string{"OnSubmit(nil)"}},
		{"x", []Option{OnAck(nil)}, []string{"OnAck(nil)"}},
		{"x", []Option{OnOutput(nil)}, []string{"OnOutput(nil)"}},
		{"x", []Option{OnLine(nil)}, []string{"OnLine(nil)"}},
		{"x", []Option{OnExit(nil)}, []string{"OnExit(nil)"}},
		{"x", []Option{OnLost(nil)}, []string{"OnLost(nil)"}},
		{"x", []Option{OnDone(nil)}, []string{"OnDone(nil)"}},
		{"x", []Option{OnError(nil)}, []string{"OnError(nil)"}},
		{"x", []Option{WithID("a", time.Hour), WithKillOnCancel(), WithMaxNodes(1)}, []string{`WithID("a"): can't be combined with WithMaxNodes(1)`, "WithKillOnCancel"}},
		// All at once.
		{"", []Option{WithMinNodes(-2), WithMaxOutput(-3), nil}, []string{"WithMinNodes(-2)", "WithMaxOutput(-3)", "Option 3", "command: is empty"}},
	}
	for _, test := range tests {
		e, err := New(test.command, test.options...)
		if err == nil || e != nil {
			t.Errorf("New(%q) with %v: %v, error %v", test.command, test.want, e, err)
			continue
		}
		for _, line := range strings.Split(err.Error(), "\n") {
			if !strings.HasPrefix(line, "consulexec: ") || strings.Count(line, "consulexec: ") != 1 {
				t.Errorf("error %q does not begin with the package's name, once", line)
			}
		}
		for _, want := range test.want {
			if !strings.Contains(err.Error(), want) {
				t.Errorf("New(%q): error %q does not have %q", test.command, err, want)
			}
		}
	}
}

// TestNewKeepsSecrets checks that no error has text that may be secret.
func TestNewKeepsSecrets(t *testing.T) {
	const secret = "S3cret"
	long := strings.Repeat(secret, 131072/len(secret)+1)
	for _, test := range []struct {
		name    string
		command string
		options []Option
	}{
		{"command", secret + "\x00", nil},
		{"command", "\n#!" + secret, nil},
		{"command", "#!" + secret + "\r\n", nil},
		{"command", "#!" + long, nil},
		{"WithShell", "#!/bin/sh\n" + secret, []Option{WithShell("/bin/sh")}},
		{"WithArgs", "x", []Option{WithArgs("x", secret, secret+"\x00")}},
		{"WithArgs", "#!/bin/sh", []Option{WithArgs("x", long)}},
		{"WithEnv", "x", []Option{WithEnv(map[string]string{"A": secret + "\x00"})}},
		{"WithEnv", "x", []Option{WithEnv(map[string]string{"A": secret + "\xff"})}},
		{"WithEnv", "x", []Option{WithEnv(map[string]string{"A": long})}},
		{"WithEnv", "x", []Option{WithEnv(map[string]string{"A-B": secret})}},
		{"WithEnv", "x", []Option{WithEnv(map[string]string{"A=" + secret: ""})}},
		{"WithToken", "x", []Option{WithToken(secret + "\x00")}},
	} {
		_, err := New(test.command, test.options...)
		if err == nil {
			t.Errorf("New takes a bad %s", test.name)
		} else if text := err.Error(); !strings.Contains(text, test.name) || strings.Contains(text, secret) {
			t.Errorf("error %.200q repeats a secret or does not name %s", text, test.name)
		}
	}
}

// TestOptionError checks that an error names its option and value for
// programs, too, but no value that may be secret.
func TestOptionError(t *testing.T) {
	for _, test := range []struct {
		command string
		options []Option
		want    string
		value   string
	}{
		{"", nil, "command", ""},
		{"a\x00b", nil, "command", ""},
		{"x", []Option{WithArgs("ls", "\x00")}, "WithArgs", ""},
		{"#!/bin/sh", []Option{WithShell("/bin/sh")}, "WithShell", "/bin/sh"},
		{"x", []Option{WithEnv(map[string]string{"1": "x"})}, "WithEnv", ""},
		{"x", []Option{WithMaxOutput(-1)}, "WithMaxOutput", "-1"},
		{"x", []Option{WithNodeRegexp("(")}, "WithNodeRegexp", "("},
		{"x", []Option{WithTagRegexp("v1")}, "WithTagRegexp", "v1"},
		{"x", []Option{WithNodes("a", strings.Repeat("b", 400))}, "WithNodes", strings.Repeat("b", 400)},
		{"x", []Option{WithServiceIDRegexp("web"), WithNodeRegexp(strings.Repeat("a", 400))}, "WithNodeRegexp", strings.Repeat("a", 400)},
		{"x", []Option{WithPrefix(strings.Repeat("p", 197)), WithServiceIDRegexp(strings.Repeat("b", 400))}, "WithServiceIDRegexp", strings.Repeat("b", 400)},
		{"x", []Option{WithMaxFailures(2), WithoutDiscovery()}, "WithMaxFailures", "2"},
		{"x", []Option{WithLogger(nil)}, "WithLogger", ""},
		{"x", []Option{WithNodes("a", "b\xff")}, "WithNodes", "b\xff"},
		{"x", []Option{WithNodes("a", "")}, "WithNodes", `["a" ""]`},
		{"x", []Option{WithHeartbeat(time.Millisecond)}, "WithHeartbeat", "1ms"},
		{"x", []Option{WithMaxNodes(2), WithMinNodes(3)}, "WithMinNodes", "3"},
		{"x", []Option{nil}, "Option", "1"},
		{"x", []Option{OnExit(nil)}, "OnExit", ""},
	} {
		_, err := New(test.command, test.options...)
		var bad *OptionError
		if !errors.As(err, &bad) || bad.Option != test.want || bad.Value != test.value || bad.Err == nil {
			t.Errorf("error %v has the option %+v, want %s and value %q", err, bad, test.want, test.value)
		}
	}
}

// TestOptionErrorText checks the text of an error that a program has made.
func TestOptionErrorText(t *testing.T) {
	err := &OptionError{Option: "WithHeartbeat", Value: "1ms", Err: errors.New("is short")}
	if got, want := err.Error(), "WithHeartbeat(1ms): is short"; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

// TestJob checks what an agent runs that needs no runner.
func TestJob(t *testing.T) {
	long := strings.Repeat("x", 131071)
	for _, test := range []struct {
		name    string
		command string
		options []Option
		want    runner.Job
	}{
		{"command", "x", nil, runner.Job{Command: "x"}},
		{"the longest command", long, nil, runner.Job{Command: long}},
		{"arguments", "x", []Option{WithArgs("", "it's", "ü\n$a")}, runner.Job{Command: `set -- '' "it's" 'ü` + "\n" + `$a'; x`}},
		{"no arguments", "x", []Option{WithArgs("a"), WithArgs()}, runner.Job{Command: "x"}},
		{"shell", "x", []Option{WithShell("powershell")}, runner.Job{Args: []string{"powershell", "-c", "x", "powershell"}}},
		{"shell and arguments", "x", []Option{WithShell("fish"), WithArgs("a", "")}, runner.Job{Args: []string{"fish", "-c", "x", "fish", "a", ""}}},
		{"options that ask for nothing", "x", []Option{WithoutOutput(), WithEnv(nil), WithStdin([]byte("y")), WithStdin([]byte{})}, runner.Job{Command: "x"}},
	} {
		t.Run(test.name, func(t *testing.T) {
			c, errs := newConfig(test.command, test.options)
			if len(errs) > 0 || c.spec.NeedsRunner() {
				t.Fatalf("errors %v, needs the runner: %v", errs, c.spec.NeedsRunner())
			}
			job := c.spec.Job("id", "1")
			if !reflect.DeepEqual(job, test.want) {
				t.Errorf("job %.300q, want %.300q", fmt.Sprintf("%+v", job), fmt.Sprintf("%+v", test.want))
			}
		})
	}
}

// TestNeedsRunner checks which commands an agent alone can't run.
func TestNeedsRunner(t *testing.T) {
	for _, test := range []struct {
		command string
		options []Option
	}{
		{strings.Repeat("x", 131072), nil},
		{"x", []Option{WithArgs("a", strings.Repeat(`'"`, 50000))}}, // quoted
		{"\xff", nil},
		{"x", []Option{WithArgs("\xff")}},
		{"#!/bin/sh", nil},
		{"x", []Option{WithEnv(map[string]string{"A": "1"})}},
		{"x", []Option{WithStdin([]byte("x"))}},
		{"x", []Option{WithMaxOutput(0)}},
		{"x", []Option{WithStderr()}},
		{"x", []Option{WithCommandTimeout(time.Minute)}},
		{"x", []Option{WithKillOnCancel()}},
		{"x", []Option{WithRecovery(time.Minute)}},
	} {
		if c, errs := newConfig(test.command, test.options); len(errs) > 0 || !c.spec.NeedsRunner() {
			t.Errorf("%.20q: errors %v, no runner", test.command, errs)
		}
	}
}

// TestOptionsClone changes what was given to options, before New and after it.
func TestOptionsClone(t *testing.T) {
	text, words, env := []byte("10"), []string{"10"}, map[string]string{"A": "1"}
	options := []Option{WithArgs(words...), WithStdin(text), WithEnv(env), WithNodes(words...), WithBatches(words...)}
	var configs []*config
	for range 2 {
		text[0], words[0], env["A"] = 'X', "X", "2"
		configs = append(configs, testConfig(t, options...))
	}
	for _, c := range configs {
		if c.spec.Args[0] != "10" || string(c.spec.Stdin) != "10" || c.spec.Env["A"] != "1" || c.names[0] != "10" || c.batches[0].N != 10 {
			t.Errorf("the run has changed: %+v, nodes %q, batches %v", c.spec, c.names, c.batches)
		}
	}
}

func TestNewTakes(t *testing.T) {
	for _, options := range [][]Option{
		{WithMinNodes(0), WithArgs()},
		{WithNodeRegexp("^web-"), WithServiceIDRegexp("web"), WithTagRegexp("v[0-9]"), WithMinNodes(3)},
		{WithHeartbeat(minHeartbeat), WithAckTimeout(time.Millisecond)},
		{WithHeartbeat(time.Hour)},
		{WithNodeRegexp(strings.Repeat("a", 400)), WithConcurrency(1)}, // the event has names
		{WithNodes("a"), WithoutDiscovery(), WithConcurrency(100), WithMaxFailures(1)},
		{WithPrefix("ops/exec"), WithDatacenter("dc2")},
		{WithLogger(slog.Default()), OnSubmit(func() {}), OnSubmit(func() {})},
	} {
		if _, err := New("uptime", options...); err != nil {
			t.Error(err)
		}
	}
	// These \r are meant.
	if _, err := New("printf 'GET / HTTP/1.0\r\n\r\n' | nc localhost 80"); err != nil {
		t.Error(err)
	}
	if _, err := New("import os\r\nprint(1)\r\n", WithArgs("-"), WithShell("python3")); err != nil {
		t.Error(err)
	}
}

// TestDefaults holds what the documentation says of the defaults.
func TestDefaults(t *testing.T) {
	if lost := testConfig(t, WithHeartbeat(time.Minute)).lostTimeout; lost != 5*time.Minute {
		t.Errorf("lost after %v, want five heartbeats", lost)
	}
	c := testConfig(t)
	if c.heartbeat != 2*time.Second || c.ackTimeout != 5*time.Second || c.prefix != "_rexec" || c.minNodes != 0 || c.lostTimeout != 15*time.Second {
		t.Errorf("defaults: %+v", c)
	}
}

// TestNesting counts parentheses that Consul's parser sees.
func TestNesting(t *testing.T) {
	for expression, want := range map[string]int{
		"":                       0,
		"(a) and (b)":            1,
		"((a) or b) and not (c)": 2,
		`Node == "((" and (a)`:   1,
		"Node == `((\\` and (a)": 1,
		`Node == "\"((" and (a)`: 1,
		`((((((a))))))`:          6,
		")))(((a":                0,
		`Node == "(" and ((a))`:  2,
	} {
		if got := nestingDepth(expression); got != want {
			t.Errorf("%s: %d deep, want %d", expression, got, want)
		}
	}
}

// blocking is a log that takes no line until it is open.
type blocking struct {
	open chan struct{}
	strings.Builder
}

func (b *blocking) Write(line []byte) (int, error) {
	<-b.open
	return b.Builder.Write(line)
}

// TestLogBlocks logs more than the queue takes: to a handler that blocks, and when it works again.
func TestLogBlocks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		out, began := &blocking{open: make(chan struct{})}, time.Now()
		log := testConfig(t, WithLogger(slog.New(slog.NewTextHandler(out, nil)))).logger.With("run", 1)
		for range 3000 {
			log.Info("early")
		}
		close(out.open)
		synctest.Wait()
		for range 3000 {
			log.Info("late")
		}
		for line, want := range map[string]int{"early run=1": 1001, "run=1 dropped=1999": 1, "late run=1": 3000} {
			if got := strings.Count(out.String(), line); got != want || time.Since(began) > time.Second {
				t.Errorf("%s: %d lines after %v, want %d", line, got, time.Since(began), want)
			}
		}
	})
}

func TestCheckPrefix(t *testing.T) {
	for _, good := range []string{"_rexec", "ops/exec", "a b", "é", "..a", "a%2Fb", "%2e", strings.Repeat("p", 197)} {
		if err := checkPrefix(good); err != nil {
			t.Errorf("checkPrefix(%q): %v", good, err)
		}
	}
	for _, bad := range []string{"", "/", "/a", "a/", "a//b", ".", "..", "../a", "a/../b", "a/../../b", "a/./b", "\xff", "a\x00b", "a\nb", " a", "a%20b", "%2e%2e/a", strings.Repeat("p", 198)} {
		if err := checkPrefix(bad); err == nil {
			t.Errorf("checkPrefix(%q): no error", bad)
		}
	}
}
