package main

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"flag"
	"fmt"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/fatih/color"

	"github.com/consulexec/consulexec/exectest"
)

// asProgram is the environment variable that makes the test binary run main.
const asProgram = "CONSUL_EXEC_TEST_AS_PROGRAM"

func TestMain(m *testing.M) {
	if os.Getenv(asProgram) != "" {
		main()
		return
	}
	color.NoColor = true            // also if the tests print on a terminal
	flag.Set("test.parallel", "12") // they wait, mostly
	os.Exit(m.Run())
}

// command returns the program, ready to start. Of Consul's variables, its
// environment has only the address, and not even that if address is empty.
func command(t *testing.T, address string, args ...string) *exec.Cmd {
	t.Helper()
	program, err := os.Executable()
	if err != nil {
		t.Error(err)
	}
	cmd := exec.CommandContext(t.Context(), program, args...)
	for _, variable := range os.Environ() {
		if !strings.HasPrefix(variable, "CONSUL_HTTP_") && !strings.HasPrefix(variable, "NO_COLOR=") && !strings.HasPrefix(variable, "TERM=") {
			cmd.Env = append(cmd.Env, variable)
		}
	}
	// With the race detector, a program sleeps for a second at its end.
	cmd.Env = append(cmd.Env, asProgram+"=1", "TERM=xterm", "GORACE=atexit_sleep_ms=20")
	if address != "" {
		cmd.Env = append(cmd.Env, "CONSUL_HTTP_ADDR="+address)
	}
	return cmd
}

// consulExec runs the program to its end.
func consulExec(t *testing.T, address string, args ...string) (stdout, stderr string, status int) {
	t.Helper()
	return finish(t, command(t, address, args...))
}

func finish(t *testing.T, cmd *exec.Cmd) (stdout, stderr string, status int) {
	t.Helper()
	var out, err bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &err
	if failed := cmd.Run(); failed != nil && cmd.ProcessState == nil {
		t.Error(failed)
		return "", "", -1
	}
	return out.String(), err.String(), cmd.ProcessState.ExitCode()
}

// newServer starts a cluster. At the end of the test it checks that no key or
// session is left there.
func newServer(t *testing.T, options ...exectest.Option) *exectest.Server {
	srv := exectest.NewServer(options...)
	t.Cleanup(func() {
		if keys, sessions := srv.Keys(""), srv.Sessions(); len(keys)+len(sessions) > 0 {
			t.Errorf("left behind: %v %v", keys, sessions)
		}
		srv.Close()
	})
	return srv
}

func answer(name, output string, code int) exectest.Option {
	return exectest.Node(name, exectest.Run(exectest.Answer(output, code)))
}

// lines returns the lines of a text, sorted.
func lines(text string) []string {
	return slices.Sorted(strings.Lines(text))
}

func checkLines(t *testing.T, what, got, want string) {
	t.Helper()
	if !slices.Equal(lines(got), lines(want)) {
		t.Errorf("%s:\n%swant, in any order:\n%s", what, got, want)
	}
}

// dies is a command in the middle of which the agent dies.
func dies(_ context.Context, j *exectest.Job) int {
	j.Die()
	return 0
}

// down returns nodes that are down: down-1, down-2 and so on.
func down(n int) (nodes []exectest.Option) {
	for i := range n {
		nodes = append(nodes, exectest.Node(fmt.Sprintf("down-%d", i+1), exectest.Down()))
	}
	return nodes
}

func TestStatus(t *testing.T) {
	silence := exectest.Run(dies)
	for _, test := range []struct {
		name           string
		nodes          []exectest.Option
		args           []string
		status         int
		stdout, stderr string
	}{
		{
			name:   "good",
			nodes:  []exectest.Option{answer("a", "x\n", 0), answer("b", "", 0)},
			status: 0,
			stdout: "    a: x\n    a:\n==> a: finished with exit code 0\n==> b: finished with exit code 0\n2 / 2 node(s) completed / acknowledged\n",
		},
		{
			name:   "command failed",
			nodes:  []exectest.Option{answer("a", "x", 0), answer("b", "", 7)},
			status: 2,
			stdout: "    a: x\n==> a: finished with exit code 0\n==> b: finished with exit code 7\n2 / 2 node(s) completed / acknowledged\n",
			stderr: "consulexec: 1 of 2 nodes failed: b: exit status 7\n",
		},
		{
			name:   "command failed, and a node was lost",
			nodes:  []exectest.Option{answer("a", "", 5), exectest.Node("b", silence)},
			status: 2,
			stdout: "==> a: finished with exit code 5\n1 of 2 completed; lost: b\n",
			stderr: `==> b: lost \(silent for .*, and serfHealth is critical\)\nconsulexec: 2 of 2 nodes failed: a: exit status 5; b: lost .*\n`,
		},
		{
			name:   "silent",
			nodes:  []exectest.Option{answer("a", "", 0), exectest.Node("b", exectest.ExecDisabled())},
			status: 3,
			stdout: "==> a: finished with exit code 0\n1 of 2 completed; no response: b\n",
			stderr: `==> b: no response \(most likely .*\)\nconsulexec: 1 of 2 nodes failed: b: no response \(.*\)\n`,
		},
		{
			name:   "down",
			nodes:  append(down(3), answer("a", "", 0), exectest.Node("old", exectest.Down())),
			status: 3,
			stdout: "==> a: finished with exit code 0\n1 of 5 completed; no response: down-[1-3],old\n",
			stderr: `==> down-\[1-3\],old: no response \(is down\)\nconsulexec: 4 of 5 nodes are down \(-without-down leaves them out\)\n`,
		},
		{
			name:   "down and failed",
			nodes:  append(down(3), answer("a", "", 1)),
			status: 2,
			stdout: "==> a: finished with exit code 1\n1 of 4 completed; no response: down-[1-3]\n",
			stderr: `==> down-.*\nconsulexec: 1 of 4 nodes failed: a: exit status 1; 3 are down \(.*\)\n`,
		},
		{
			name:   "down, and left out",
			nodes:  append(down(3), answer("a", "", 0)),
			args:   []string{"-without-down"},
			status: 0,
			stdout: "==> a: finished with exit code 0\n1 / 1 node(s) completed / acknowledged\n",
		},
		{
			name:   "all down",
			nodes:  down(2),
			status: 1,
			stdout: "0 of 2 completed; no response: down-[1-2]\n",
			stderr: `==> down-\[1-2\]: no response \(is down\)\nconsulexec: no matching node is alive .*\n`,
		},
		{
			name:   "not there",
			nodes:  []exectest.Option{answer("a", "", 0)},
			args:   []string{"-nodes=a,z"},
			status: 3,
			stdout: "==> a: finished with exit code 0\n1 of 2 completed; no response: z\n",
			stderr: `==> z: no response \(the catalog has no such agent\)\nconsulexec: 1 of 2 nodes failed: z: .*\n`,
		},
		{
			name:   "nobody matches",
			nodes:  []exectest.Option{answer("a", "", 0)},
			args:   []string{"-node=z"},
			status: 1,
			stdout: "0 / 0 node(s) completed / acknowledged\n",
			stderr: `consulexec: no matching node .*\n`,
		},
		{
			name:   "skipped",
			nodes:  []exectest.Option{answer("a", "", 1), answer("b-1", "", 0), answer("b-2", "", 0)},
			args:   []string{"-concurrency=1", "-max-failures=1"},
			status: 2,
			stdout: "==> a: finished with exit code 1\n1 of 3 completed; skipped: b-[1-2]\n",
			stderr: `consulexec: stopped by -max-failures=1; 1 of 3 nodes failed: a: exit status 1; 2 of 3 nodes skipped\n`,
		},
	} {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			srv := newServer(t, test.nodes...)
			stdout, stderr, status := consulExec(t, srv.URL, append(test.args, "-wait=1s", "true")...)
			checkLines(t, "stdout", stdout, test.stdout)
			if !regexp.MustCompile("^(?:" + test.stderr + ")$").MatchString(stderr) {
				t.Errorf("stderr %q, want %q", stderr, test.stderr)
			}
			if status != test.status {
				t.Errorf("status %d, want %d", status, test.status)
			}
		})
	}
}

// TestJobFailed checks the report of a job that Consul refuses.
func TestJobFailed(t *testing.T) {
	t.Parallel()
	srv := newServer(t, answer("a", "", 0))
	srv.Fault(exectest.Fault{Match: exectest.Path("PUT", "/v1/session/create"), Do: exectest.Denied})
	stdout, stderr, status := consulExec(t, srv.URL, "true")
	if status != 1 || stdout != "" || !strings.Contains(stderr, "permission denied") {
		t.Errorf("status %d, stdout %q, stderr %q", status, stdout, stderr)
	}
}

// documentation returns the comment at the top of main.go.
func documentation(t *testing.T) string {
	t.Helper()
	source, err := os.ReadFile("main.go")
	if err != nil {
		t.Fatal(err)
	}
	comment, _, _ := strings.Cut(string(source), "\npackage main")
	return comment
}

// TestWhatRuns checks the job that a node gets.
func TestWhatRuns(t *testing.T) {
	t.Parallel()
	for _, test := range []struct {
		stdin, command string
		args           []string
		flags          []string
	}{
		{flags: []string{"echo", "a", "b"}, command: "echo a b"},
		{flags: []string{"--", "-x"}, command: " -x"},
		{flags: []string{"--shell=false", "echo", "a", "b  c"}, command: `exec "$@"`, args: []string{"echo", "a", "b  c"}},
		{flags: []string{"-"}, stdin: "#!/bin/sh\necho \x00\n", command: "#!/bin/sh\necho \x00\n"},
		{flags: []string{"-", "a  b", "", "$x"}, stdin: "echo $1", command: "echo $1", args: []string{"a  b", "", "$x"}},
		{flags: []string{"--", "-", "-list"}, stdin: "#!/bin/sh\n", command: "#!/bin/sh\n", args: []string{"-list"}},
		{flags: []string{"df", "-h", "-i"}, command: "df -h -i"},
		{flags: []string{"--", "x", "-node=y"}, command: "x -node=y"},
		{flags: []string{"-kill-on-cancel", "-node", "a", "--lines=false", "-env=A=--", "--", "x", "-node=y"}, command: "x -node=y"},
		{flags: []string{"x", "--", "-node=y"}, command: "x -- -node=y"},
	} {
		jobs := make(chan *exectest.Job, 1)
		srv := newServer(t, exectest.Node("a", exectest.Run(func(_ context.Context, j *exectest.Job) int {
			jobs <- j
			return 0
		})))
		cmd := command(t, srv.URL, append([]string{"-prefix=other/place", "-wait=3s", "-wait-repl=1ms", "-stale", "-datacenter=dc1"}, test.flags...)...)
		cmd.Stdin = strings.NewReader(test.stdin)
		if stdout, stderr, status := finish(t, cmd); status != 0 {
			t.Fatalf("%q: status %d, %s%s", test.flags, status, stdout, stderr)
		}
		j := <-jobs
		if j.Command != test.command || !slices.Equal(j.Args, test.args) {
			t.Errorf("%q: command %q, args %q", test.flags, j.Command, j.Args)
		}
		if j.Prefix != "other/place" || j.Wait != 3*time.Second {
			t.Errorf("prefix %q, wait %v", j.Prefix, j.Wait)
		}
	}
}

func TestWhere(t *testing.T) {
	t.Parallel()
	file := filepath.Join(t.TempDir(), "nodes")
	if err := os.WriteFile(file, []byte("# all that matter\nb-1\n\n  c  # the third\r\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	run := exectest.Run(exectest.Answer("", 0))
	srv := newServer(t,
		exectest.Node("a-1", run, exectest.WithService("web", "blue"), exectest.WithMeta(map[string]string{"rack": "b"})),
		exectest.Node("b-1", run, exectest.WithService("web", "green")),
		exectest.Node("c", run, exectest.WithService("db", "blue")),
	)
	for _, test := range []struct {
		args []string
		want string
	}{
		{nil, "a-1 b-1 c"},
		{[]string{"-node=1$"}, "a-1 b-1"},
		{[]string{"-service=web"}, "a-1 b-1"},
		{[]string{"-tag=blue", "-service=web"}, "a-1"},
		{[]string{"-nodes=a-1,c"}, "a-1 c"},
		{[]string{"-nodes=a-1", "-nodes", "c"}, "a-1 c"},
		{[]string{"-nodes-file=" + file}, "b-1 c"},
		{[]string{"-nodes= a-1 ", "-nodes-file", file}, "a-1 b-1 c"},
		{[]string{"-nodes=a-1,c", "-node=^a"}, "a-1"},
		{[]string{`-filter=Meta.rack == "b"`}, "a-1"},
		{[]string{"-service-name=web"}, "a-1 b-1"},
		{[]string{"-max-nodes=2"}, "a-1 b-1"},
	} {
		stdout, stderr, status := consulExec(t, srv.URL, append(test.args, "true")...)
		var got []string
		for _, match := range regexp.MustCompile(`(?m)^==> (.*): finished`).FindAllStringSubmatch(stdout, -1) {
			got = append(got, match[1])
		}
		slices.Sort(got)
		if status != 0 || strings.Join(got, " ") != test.want {
			t.Errorf("%q: status %d, ran on %q, %s", test.args, status, got, stderr)
		}
	}
}

func TestConcurrency(t *testing.T) {
	t.Parallel()
	const limit = 3
	var now, most atomic.Int32
	var options []exectest.Option
	full := make(chan struct{})
	for i := range 8 {
		options = append(options, exectest.Node(fmt.Sprintf("n%d", i), exectest.Run(func(ctx context.Context, _ *exectest.Job) int {
			n := now.Add(1)
			defer now.Add(-1)
			for m := most.Load(); n > m && !most.CompareAndSwap(m, n); m = most.Load() {
			}
			if n == limit {
				select {
				case <-full:
				default:
					close(full)
				}
			}
			select { // nobody ends before as many run as the limit allows
			case <-full:
			case <-ctx.Done():
			}
			return 0
		})))
	}
	srv := newServer(t, options...)
	stdout, stderr, status := consulExec(t, srv.URL, fmt.Sprintf("-concurrency=%d", limit), "true")
	if status != 0 || !strings.Contains(stdout, "8 / 8 node(s)") || most.Load() != limit {
		t.Errorf("status %d, %d at once, %s%s", status, most.Load(), stdout, stderr)
	}
}

func TestVerbose(t *testing.T) {
	t.Parallel()
	end := make(chan struct{})
	srv := newServer(t, exectest.Node("a", exectest.Run(func(ctx context.Context, j *exectest.Job) int {
		select {
		case <-end:
		case <-ctx.Done():
		}
		return 0
	})))
	cmd, stdout, stderr := command(t, srv.URL, "-verbose", "-wait=100ms", "true"), newWatch(), newWatch()
	cmd.Stdout, cmd.Stderr = stdout, stderr
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	stdout.await(t, 0, "heartbeat received\n")
	close(end)
	err := cmd.Wait()
	if want := regexp.MustCompile(`^Created remote execution session: [0-9a-f-]{36}
Uploaded remote execution spec
Fired remote execution event: [0-9a-f-]{36}
==> a: acknowledged
(==> a: heartbeat received
)+==> a: finished with exit code 0
1 / 1 node\(s\) completed / acknowledged
Completed in [0-9]+\.[0-9]{2} seconds
$`); err != nil || stderr.String() != "" || !want.MatchString(stdout.String()) {
		t.Errorf("%v, stderr %q, stdout\n%s", err, stderr, stdout)
	}
}

// TestLines has a node whose agent cuts a line and a character.
func TestLines(t *testing.T) {
	t.Parallel()
	srv := newServer(t, exectest.Node("a", exectest.Run(func(_ context.Context, j *exectest.Job) int {
		io.WriteString(j.Output, "one\n\ntw\xe2\x82")
		time.Sleep(700 * time.Millisecond) // after half a second the agent sends what it has
		io.WriteString(j.Output, "\xac\r\nthree\n")
		return 0
	})))
	const end = "==> a: finished with exit code 0\n1 / 1 node(s) completed / acknowledged\n"
	for lines, want := range map[string]string{
		"-lines=false": "    a: one\n    a: \n    a: tw\n    a: €\r\n    a: three\n    a:\n" + end,
		"-lines":       "    a: one\n    a: \n    a: tw€\r\n    a: three\n" + end,
	} {
		if stdout, stderr, status := consulExec(t, srv.URL, lines, "true"); stdout != want || status != 0 {
			t.Errorf("%s: status %d, stderr %q, stdout\n%q, want\n%q", lines, status, stderr, stdout, want)
		}
	}
}

func TestGroup(t *testing.T) {
	t.Parallel()
	options := []exectest.Option{answer("db", "oops\n\nno end", 1), exectest.Node("off", exectest.ExecDisabled()), answer("mute", "", 0)}
	for i := range 12 {
		options = append(options, answer(fmt.Sprintf("web-%02d", i+1), "all well\n", 0))
	}
	long := strings.Repeat("0123456789\n", 100_000)
	srv := newServer(t, append(options, answer("zoo-1", long, 0), answer("zoo-2", long, 0), answer("zoo-3", long+"and so on", 0))...)
	stdout, stderr, status := consulExec(t, srv.URL, "-format=group", "true")
	want := `==> web-[01-12] (12): finished with exit code 0
    all well
==> zoo-[1-2] (2): finished with exit code 0
(long)==> db (1): finished with exit code 1
    oops
    
    no end
==> mute (1): finished with exit code 0
==> off (1): no response
==> zoo-3 (1): finished with exit code 0
(long)    and so on
17 of 18 completed; no response: off
`
	stdout = strings.ReplaceAll(stdout, strings.Repeat("    0123456789\n", 100_000), "(long)")
	if status != 2 || !strings.HasPrefix(stderr, "consulexec: 2 of 18 nodes failed: db: exit status 1; off: no response") || stdout != want {
		t.Errorf("status %d, stderr %q, stdout\n%s", status, stderr, stdout)
	}
}

// The objects of -format=json.
type jsonEvent struct {
	Type         string    `json:"type"`
	Time         time.Time `json:"time"`
	Node         string    `json:"node"`
	Nodes        []string  `json:"nodes"`
	Output       string    `json:"output"`
	OutputBase64 []byte    `json:"output_base64"`
	Stderr       string    `json:"stderr"`
	StderrBase64 []byte    `json:"stderr_base64"`
	State        string    `json:"state"`
	ExitCode     *int      `json:"exit_code"`
	Replayed     bool      `json:"replayed"`
	Error        string    `json:"error"`
}

type decodedSummary struct {
	summary
	Nodes []jsonNode `json:"nodes"`
}

type jsonNode struct {
	Node         string     `json:"node"`
	State        string     `json:"state"`
	ExitCode     *int       `json:"exit_code"`
	TimedOut     bool       `json:"timed_out"`
	Output       string     `json:"output"`
	OutputBase64 []byte     `json:"output_base64"`
	Stderr       string     `json:"stderr"`
	StderrBase64 []byte     `json:"stderr_base64"`
	OutputBytes  int64      `json:"output_bytes"`
	Truncated    bool       `json:"truncated"`
	RestSHA256   string     `json:"output_sha256"`
	Acknowledged *time.Time `json:"acknowledged"`
	Exited       *time.Time `json:"exited"`
	Replayed     bool       `json:"replayed"`
	Error        string     `json:"error"`
}

// decode parses the output of -format=json. It accepts no field outside the
// schema.
func decode(t *testing.T, stdout string) (events []jsonEvent, summary decodedSummary) {
	t.Helper()
	all := strings.SplitAfter(strings.TrimSuffix(stdout, "\n"), "\n")
	for i, line := range all {
		var into any = &summary
		if i < len(all)-1 {
			events = append(events, jsonEvent{})
			into = &events[i]
		}
		decoder := json.NewDecoder(strings.NewReader(line))
		decoder.DisallowUnknownFields()
		if err := decoder.Decode(into); err != nil {
			t.Fatalf("line %d: %v\n%s", i+1, err, line)
		}
	}
	if summary.Type != "summary" {
		t.Fatalf("the last line is not a summary:\n%s", stdout)
	}
	return events, summary
}

func TestJSON(t *testing.T) {
	t.Parallel()
	binary := "\xff\xfe<&>\x00"
	long := strings.Repeat("ä€😀", 3000) + "\n" // agents cut it within a character
	srv := newServer(t,
		answer("a", "hi <&>\n", 0),
		exectest.Node("b", exectest.Run(func(_ context.Context, j *exectest.Job) int {
			io.WriteString(j.Output, binary)
			io.WriteString(j.Stderr, "a warning\n")
			return 3
		})),
		answer("c", long, 0),
		exectest.Node("d", exectest.Run(func(_ context.Context, j *exectest.Job) int {
			fmt.Fprint(j.Output, "half \xe2\x82") // the last byte of the character is missing
			j.Die()
			return 0
		})),
		answer("e", "ends within \xe2\x82", 0),
		exectest.Node("off", exectest.ExecDisabled()),
	)
	stdout, stderr, status := consulExec(t, srv.URL, "-format=json", "-verbose", "-wait=1s", "true")
	if status != 2 || strings.Contains(stdout, "\x1b") {
		t.Errorf("status %d, stderr %q", status, stderr)
	}
	events, summary := decode(t, stdout)

	output, kinds := make(map[string]string), make(map[string][]string)
	for _, e := range events {
		if e.Time.IsZero() || e.Time.Location() != time.UTC {
			t.Errorf("the %s of %s has the time %v", e.Type, e.Node, e.Time)
		}
		if e.Output != "" && e.OutputBase64 != nil {
			t.Errorf("both fields for output in %v", e)
		}
		if (e.Stderr == "a warning\n") != (e.Type == "exit" && e.Node == "b") {
			t.Errorf("the errors of b are missing or misplaced in %v", e)
		}
		if (e.ExitCode != nil) != (e.Type == "exit") || (e.Error != "") != (e.Type == "lost" || e.ExitCode != nil && *e.ExitCode != 0) {
			t.Errorf("exit code or error missing or misplaced in %v", e)
		}
		if k := kinds[e.Node]; len(k) > 0 && (k[len(k)-1] == "exit" || k[len(k)-1] == "lost") {
			t.Errorf("%s: %s comes after %s", e.Node, e.Type, k)
		}
		output[e.Node] += e.Output + string(e.OutputBase64)
		if e.Type != "heartbeat" && (e.Type != "output" || !slices.Contains(kinds[e.Node], "output")) {
			kinds[e.Node] = append(kinds[e.Node], e.Type)
		}
		if e.Node == "c" && e.OutputBase64 != nil {
			t.Errorf("a character was cut: %q", e.OutputBase64)
		}
	}
	for node, want := range map[string]string{"a": "hi <&>\n", "b": binary, "c": long, "e": "ends within \xe2\x82"} {
		if output[node] != want {
			t.Errorf("output of %s: %q", node, output[node])
		}
	}
	for node, want := range map[string]string{"": "targets submit", "a": "ack output exit", "b": "ack output exit", "c": "ack output exit", "e": "ack output exit", "off": "lost"} {
		if got := strings.Join(kinds[node], " "); got != want {
			t.Errorf("events of %s: %s", node, got)
		}
	}
	if d := kinds["d"]; d[0] != "ack" || d[len(d)-1] != "lost" {
		t.Errorf("events of d: %s", d)
	}
	if !strings.Contains(stdout, `"hi <&>\n"`) {
		t.Error("output is escaped for HTML")
	}

	var states []string
	for _, n := range summary.Nodes {
		states = append(states, n.Node+" "+n.State)
		if exited := n.State == "exited"; (n.ExitCode != nil) != exited || (n.Exited != nil) != (exited || n.State == "lost") || (n.Error == "") != (exited && *n.ExitCode == 0) {
			t.Errorf("%+v", n)
		}
		if (n.Acknowledged == nil) != (n.Node == "off") || n.Output+string(n.OutputBase64) != output[n.Node] {
			t.Errorf("%+v", n)
		}
	}
	if got := strings.Join(states, ", "); got != "a exited, b exited, c exited, d lost, e exited, off no_response" {
		t.Error(got)
	}
	if *summary.Nodes[1].ExitCode != 3 || summary.Nodes[1].Stderr != "a warning\n" || summary.Nodes[2].OutputBytes != int64(len(long)) {
		t.Errorf("%+v", summary.Nodes)
	}
	if summary.Status != 2 || !strings.Contains(summary.Error, "3 of 6 nodes failed") || summary.Seconds <= 0 {
		t.Errorf("%+v", summary)
	}
}

// TestJSONLong has more output than the summary.
func TestJSONLong(t *testing.T) {
	t.Parallel()
	srv := newServer(t, answer("a", "short", 0), answer("b", strings.Repeat("long", 300_000), 0))
	stdout, stderr, status := consulExec(t, srv.URL, "-format=json", "true")
	const want = "the summary has at most the first MiB of the output of b; the events have all of it\n"
	if _, summary := decode(t, stdout); status != 0 || stderr != want || !summary.Nodes[1].Truncated {
		t.Errorf("status %d, stderr %q", status, stderr)
	}
}

// TestJSONFailed checks the summary of a run that no node matches.
func TestJSONFailed(t *testing.T) {
	t.Parallel()
	srv := newServer(t, answer("a", "", 0))
	stdout, _, status := consulExec(t, srv.URL, "-format=json", "-datacenter=dc1", "-node=z", "true")
	events, summary := decode(t, stdout)
	if status != 1 || len(events) > 0 || summary.Status != 1 || !strings.Contains(summary.Error, "no matching node") {
		t.Errorf("status %d, %v, %+v", status, events, summary)
	}
	if !strings.Contains(stdout, `"nodes":[]`) {
		t.Errorf("without nodes, the summary lacks an empty array: %s", stdout)
	}
}

// TestSchema compares the fields in the documentation with those of the JSON
// objects, in order.
func TestSchema(t *testing.T) {
	_, schema, _ := strings.Cut(documentation(t), "# JSON")
	var documented []string
	for _, match := range regexp.MustCompile(`(?m)^//\t *([a-z0-9_]+)  `).FindAllStringSubmatch(schema, -1) {
		documented = append(documented, match[1])
	}
	var fields []string
	for _, object := range []any{jsonEvent{}, summary{}, jsonNode{}} {
		for _, field := range reflect.VisibleFields(reflect.TypeOf(object)) {
			name, _, _ := strings.Cut(field.Tag.Get("json"), ",")
			fields = append(fields, name)
		}
	}
	if !slices.Equal(documented, fields) {
		t.Errorf("documented: %q\nprinted: %q", documented, fields)
	}
	for _, word := range []string{"targets", "submit", "ack", "output", "heartbeat", "exit", "lost", "no_response", "summary", "exited", "running", "killed", "skipped"} {
		if !regexp.MustCompile(`\b` + word + `\b`).MatchString(schema) {
			t.Errorf("the value %s is not documented", word)
		}
	}
}

func TestVersion(t *testing.T) {
	t.Parallel()
	if stdout, stderr, status := consulExec(t, "", "-version"); status != 0 || stderr != "" || !regexp.MustCompile(`^consul-exec \S+\n$`).MatchString(stdout) {
		t.Errorf("status %d, stdout %q, stderr %q", status, stdout, stderr)
	}
}

// TestHTTP reaches Consul by TLS, with tokens and client certificates from
// flags and from the environment.
func TestHTTP(t *testing.T) {
	t.Parallel()
	srv := newServer(t, answer("a", "", 0))
	var token atomic.Value
	var certified atomic.Bool
	tlsServer := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		token.Store(r.Header.Get("X-Consul-Token"))
		certified.Store(len(r.TLS.PeerCertificates) > 0)
		srv.ServeHTTP(w, r)
	}))
	tlsServer.TLS = &tls.Config{ClientAuth: tls.RequestClientCert}
	tlsServer.Config.ErrorLog = log.New(io.Discard, "", 0)
	tlsServer.StartTLS()
	defer tlsServer.Close()

	dir := t.TempDir()
	write := func(name, kind string, der []byte) string {
		path := filepath.Join(dir, name)
		if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der}), 0o600); err != nil {
			t.Fatal(err)
		}
		return path
	}
	certificate := write("ca/cert.pem", "CERTIFICATE", tlsServer.Certificate().Raw)
	der, err := x509.MarshalPKCS8PrivateKey(tlsServer.TLS.Certificates[0].PrivateKey)
	if err != nil {
		t.Fatal(err)
	}
	key := write("key.pem", "PRIVATE KEY", der)
	tokenFile := filepath.Join(dir, "token")
	if err := os.WriteFile(tokenFile, []byte("from-file\n"), 0o600); err != nil {
		t.Fatal(err)
	}

	var failures sync.WaitGroup
	caFile, client := "-ca-file="+certificate, []string{"-client-cert=" + certificate, "-client-key=" + key}
	for _, test := range []struct {
		args      []string
		env       []string
		token     string
		certified bool
		failure   string
	}{
		{args: nil, failure: "certificate"},
		{args: []string{caFile}},
		{args: []string{"-ca-path=" + filepath.Dir(certificate)}},
		{args: []string{caFile, "-tls-server-name=example.com"}},
		{args: []string{caFile, "-tls-server-name=example.org"}, failure: "example.org"},
		{args: append(client, caFile), certified: true},
		{args: []string{caFile, "-token=given"}, token: "given"},
		{args: []string{caFile, "-token=given", "-token-file=" + tokenFile}, token: "from-file"},
		{args: []string{caFile}, env: []string{"CONSUL_HTTP_TOKEN=variable"}, token: "variable"},
		{args: []string{caFile, "-token="}, env: []string{"CONSUL_HTTP_TOKEN=variable"}, token: "variable"},
		{args: []string{caFile, "-token=given"}, env: []string{"CONSUL_HTTP_TOKEN=variable"}, token: "given"},
		{args: []string{caFile}, env: []string{"CONSUL_HTTP_TOKEN_FILE=" + tokenFile}, token: "from-file"},
		{args: []string{caFile, "-token=given"}, env: []string{"CONSUL_HTTP_TOKEN_FILE=" + tokenFile}, token: "given"},
		{args: []string{caFile, "-token-file=/nowhere/at/all"}, failure: "/nowhere/at/all"},
		{args: nil, env: []string{"CONSUL_CACERT=" + certificate}},
	} {
		run := func() (stdout, stderr string, status int) {
			cmd := command(t, "127.0.0.1:1", append(test.args, "-http-addr="+tlsServer.URL+"/", "true")...)
			cmd.Env = append(cmd.Env, test.env...)
			return finish(t, cmd)
		}
		if test.failure != "" {
			failures.Go(func() {
				if stdout, stderr, status := run(); status != 1 || !strings.Contains(stderr, test.failure) {
					t.Errorf("%q: status %d, %s%s", test.args, status, stdout, stderr)
				}
			})
			continue
		}
		token.Store("")
		stdout, stderr, status := run()
		if status != 0 || token.Load() != test.token || certified.Load() != test.certified {
			t.Errorf("%q %q: status %d, token %q, certified %v\n%s%s", test.args, test.env, status, token.Load(), certified.Load(), stdout, stderr)
		}
	}
	failures.Wait()
}

// TestPlain wants no control characters in a pipe.
func TestPlain(t *testing.T) {
	t.Parallel()
	srv := newServer(t, exectest.Node("a", exectest.Run(func(context.Context, *exectest.Job) int {
		time.Sleep(100 * time.Millisecond)
		return 4
	})))
	for _, format := range []string{"text", "json", "group"} {
		stdout, stderr, _ := consulExec(t, srv.URL, "-verbose", "-format="+format, "true")
		if strings.ContainsAny(stdout+stderr, "\x1b\r") || stderr != "consulexec: 1 of 1 nodes failed: a: exit status 4\n" {
			t.Errorf("-format=%s: stderr %q, stdout %q", format, stderr, stdout)
		}
	}
}
