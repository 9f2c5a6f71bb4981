//go:build machines && linux

package machines

import (
	"context"
	"encoding/json"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"
)

// scriptLimit is more than twice what the longest script needs, which reboots all guests.
const scriptLimit = 20 * time.Minute

// A shell runs scripts on the host, as a user on ops-1 who follows the guides.
type shell struct {
	dir   string
	token string
}

// A process is a script that a shell has started.
type process struct {
	script string
	cmd    *exec.Cmd
	stdout strings.Builder
	stderr strings.Builder
}

// start starts a script, which fails as soon as one of its commands does. It is killed when the test ends.
func (s shell) start(t *testing.T, script string) *process {
	t.Helper()
	t.Logf("%s $ %s", time.Now().UTC().Format(time.TimeOnly), strings.TrimSpace(script))

	ctx, cancel := context.WithTimeout(t.Context(), scriptLimit)
	t.Cleanup(cancel)

	p := &process{script: script, cmd: exec.CommandContext(ctx, "sh", "-ec", script)}
	p.cmd.Dir = s.dir
	p.cmd.Env = append(os.Environ(), "CONSUL_HTTP_ADDR="+opsAPI, "CONSUL_HTTP_TOKEN="+s.token)
	p.cmd.Stdout = &p.stdout
	p.cmd.Stderr = &p.stderr
	p.cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	p.cmd.Cancel = func() error { return syscall.Kill(-p.cmd.Process.Pid, syscall.SIGKILL) }
	if err := p.cmd.Start(); err != nil {
		t.Fatal(err)
	}
	return p
}

// wait returns the script's standard output. It ends the test unless the script exits with wantStatus.
func (p *process) wait(t *testing.T, wantStatus int) string {
	t.Helper()

	err := p.cmd.Wait()
	if status := p.cmd.ProcessState.ExitCode(); status != wantStatus {
		t.Fatalf("%s\nexited with status %d (%v), want %d. Its output:\n%s%s",
			p.script, status, err, wantStatus, &p.stdout, &p.stderr)
	}
	if p.stderr.Len() > 0 {
		t.Log(strings.TrimSpace(p.stderr.String()))
	}
	return p.stdout.String()
}

// run starts a script, and waits for it.
func (s shell) run(t *testing.T, script string, wantStatus int) string {
	t.Helper()
	return s.start(t, script).wait(t, wantStatus)
}

// createToken runs a script that creates an ACL token, and returns the secret.
func (s shell) createToken(t *testing.T, script string) string {
	t.Helper()

	output := s.run(t, script, 0)
	match := regexp.MustCompile(`SecretID: +(\S+)`).FindStringSubmatch(output)
	if match == nil {
		t.Fatalf("want a SecretID, got:\n%s", output)
	}
	return match[1]
}

// call runs a script with one call of consul-exec, and returns the summary of that call.
func (s shell) call(t *testing.T, script string, wantStatus int) summary {
	t.Helper()
	return parseSummary(t, s.run(t, withFlags(t, script, "-format=json"), wantStatus))
}

// withFlags adds flags to each call of consul-exec in a script.
func withFlags(t *testing.T, script, flags string) string {
	t.Helper()
	return replace(t, script, "consul-exec ", "consul-exec "+flags+" ")
}

// replace is like [strings.ReplaceAll], but ends the test if a guide no longer has the text to replace.
func replace(t *testing.T, block, from, to string) string {
	t.Helper()

	if !strings.Contains(block, from) {
		t.Fatalf("want %q in:\n%s", from, block)
	}
	return strings.ReplaceAll(block, from, to)
}

// A summary is a part of the last object that -format=json prints.
type summary struct {
	Nodes []struct {
		Node     string `json:"node"`
		State    string `json:"state"`
		ExitCode int    `json:"exit_code"`
		Output   string `json:"output"`
	} `json:"nodes"`
}

// parseSummary returns the summary in the output of -format=json.
func parseSummary(t *testing.T, output string) summary {
	t.Helper()

	lines := strings.Split(strings.TrimSpace(output), "\n")
	var s summary
	if err := json.Unmarshal([]byte(lines[len(lines)-1]), &s); err != nil || len(s.Nodes) == 0 {
		t.Fatalf("want a summary with nodes, got the error %v for:\n%s", err, output)
	}
	return s
}

// checkStates checks the nodes and their states. want is like "web-01 failed, web-02 skipped".
func (s summary) checkStates(t *testing.T, want string) {
	t.Helper()

	var states []string
	for _, n := range s.Nodes {
		states = append(states, n.Node+" "+n.State)
	}
	if got := strings.Join(states, ", "); got != want {
		t.Errorf("got the states %q, want %q", got, want)
	}
}

// checkOutputs checks that the output of each node matches a regular expression.
func (s summary) checkOutputs(t *testing.T, pattern string) {
	t.Helper()

	want := regexp.MustCompile(pattern)
	for _, n := range s.Nodes {
		if !want.MatchString(n.Output) {
			t.Errorf("%s has printed %q, want a match of %q", n.Node, n.Output, pattern)
		}
	}
}
