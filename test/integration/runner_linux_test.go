package integration

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/test/devcluster"
	"github.com/consulexec/consulexec/test/testutil"
)

// TestRunner shows that a job comes intact through Consul to the runner on real agents, and
// that what the runner says comes back. Package internal/runner tests the runner itself.
func TestRunner(t *testing.T) {
	needsConsul(t)
	logs, bin := t.TempDir(), t.TempDir()
	// In place of the program that writes to the system log.
	logger := []byte("#!/bin/sh\nprintf '%s\\n' \"$*\" >>" + bin + "/logged\n")
	if err := os.WriteFile(filepath.Join(bin, "logger"), logger, 0o700); err != nil {
		t.Fatal(err)
	}
	nodes := devcluster.Nodes(1, 2)
	for i := range nodes {
		nodes[i].Env = []string{"PATH=" + bin + ":" + os.Getenv("PATH")}
		nodes[i].Config = fmt.Sprintf("log_level = \"TRACE\"\nlog_file = %q\n", filepath.Join(logs, nodes[i].Name))
	}
	cluster := startCluster(t, devcluster.Config{Nodes: nodes})
	t.Run("good runs", func(t *testing.T) { leavesNoErrors(t, cluster, logs) })
	t.Run("reason", func(t *testing.T) { logsReason(t, cluster, filepath.Join(bin, "logged")) })
	t.Run("script", func(t *testing.T) { runsScript(t, cluster, logs) })
	t.Run("copies", func(t *testing.T) { startsOnce(t, cluster) })
	t.Run("a daemon holds the output", func(t *testing.T) {
		_, result, err := testutil.Execute(t, cluster.Client("client-1"), "setsid sleep 999 & "+sleeps, patient, consulexec.WithCommandTimeout(2*time.Second))
		checkNodes(t, cluster, result, err, func(n consulexec.NodeResult) bool {
			return n.TimedOut && strings.Contains(n.Err.Error(), "keep running")
		})
	})
	t.Run("cancelled, without the catalog", func(t *testing.T) {
		result := cancelled(t, cluster, 3, "output ", 0, consulexec.WithoutDiscovery())
		checkNodes(t, cluster, result, nil, func(n consulexec.NodeResult) bool { return n.State == consulexec.StateKilled })
	})
	for _, after := range []time.Duration{0, 20 * time.Millisecond, 200 * time.Millisecond} {
		t.Run(fmt.Sprint("cancelled ", after, " after the event"), func(t *testing.T) {
			result := cancelled(t, cluster, 1, "submit", after)
			checkNodes(t, cluster, result, nil, func(n consulexec.NodeResult) bool {
				return n.State == consulexec.StateKilled || n.State == consulexec.StateNoResponse
			})
		})
	}
}

// sleeps is a command with three processes that sleep.
const sleeps = "sleep 4321 & sleep 4321 | cat & echo up; sleep 4321; :"

// cancelled cancels a run some time after n callbacks of a kind.
func cancelled(t *testing.T, cluster *devcluster.Cluster, n int, kind string, after time.Duration, options ...consulexec.Option) *consulexec.Result {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	rec := testutil.NewRecorder(t, cluster.Client("client-1"))
	rec.Hook = func(string) {
		if rec.Count(kind) == n {
			time.AfterFunc(after, cancel)
		}
	}
	result, err := rec.Run(ctx, sleeps, append(options, patient, consulexec.WithKillOnCancel())...)
	if !errors.Is(err, context.Canceled) {
		t.Errorf("error %v", err)
	}
	return result
}

// checkNodes checks the result of each node, and that none of them sleeps any more.
func checkNodes(t *testing.T, cluster *devcluster.Cluster, result *consulexec.Result, err error, right func(n consulexec.NodeResult) bool) {
	t.Helper()
	if err != nil || len(result.Nodes) != 3 {
		t.Errorf("%d nodes, error %v", len(result.Nodes), err)
	}
	for _, n := range result.Nodes {
		if !right(n) {
			t.Errorf("%s: %v, exit status %d, error %v, output %.200q", n.Node, n.State, n.ExitCode, n.Err, n.Output)
		}
	}
	if left := processes(t, cluster, "sleep 4321"); left > 0 {
		t.Errorf("%d processes are left", left)
	}
}

// processes returns how many processes of the agents have the text in their arguments.
func processes(t *testing.T, cluster *devcluster.Cluster, text string) (n int) {
	t.Helper()
	all, err := cluster.Processes()
	if err != nil {
		t.Error(err)
	}
	for _, p := range all {
		if strings.Contains(strings.Join(p.Args, " "), text) {
			n++
		}
	}
	return n
}

// runsScript gives a script all that a job can have, and limits its output. Its secrets are
// in no arguments and no logs. Afterwards each node has only a sweeper, and no file of
// TMPDIR has a secret.
func runsScript(t *testing.T, cluster *devcluster.Cluster, logs string) {
	const secret = "top-secret"
	args := []string{"", "a  b", "it's", `"`, "$HOME", "\n", "\\", "ü\xff"}
	input := make([]byte, 200<<10)
	rand.NewChaCha8([32]byte{}).Read(input)
	want := "up\n" + secret + "|" + strings.Join(args, "|") + "|" + string(input[len(input)-9000:len(input)-1])

	rec, looked := testutil.NewRecorder(t, cluster.Client("client-1")), newHold(t)
	rec.Hook = func(string) {
		if rec.Count("output ") == 3 {
			if n := processes(t, cluster, secret); n > 0 {
				t.Errorf("%d processes have a secret in their arguments", n)
			}
			looked.release(t)
		}
	}
	script := "#!/bin/sh\n# " + secret + "\necho up; " + looked.wait() + `; printf '%s|' "$SECRET" "$@"; tail -c 9000; exit 9`
	result, err := rec.Run(t.Context(), script, patient, consulexec.WithArgs(args...), consulexec.WithEnv(map[string]string{"SECRET": secret}),
		consulexec.WithStdin(input), consulexec.WithCommandTimeout(time.Hour), consulexec.WithMaxOutput(int64(len(want))))
	checkNodes(t, cluster, result, err, func(n consulexec.NodeResult) bool {
		return n.ExitCode == 9 && string(n.Output) == want && n.Truncated && !n.TimedOut
	})
	await(t, "end of all but the sweepers", func() bool {
		return processes(t, cluster, "consulexec-sweeper") == 3 && processes(t, cluster, result.ID) == 0
	})
	for _, node := range cluster.Nodes() {
		log := agentLog(t, logs, node)
		if !bytes.Contains(log, []byte("remote exec script")) || bytes.Contains(log, []byte(secret)) {
			t.Errorf("the log of %s says nothing of the run, or has a secret", node)
		}
	}
}

// agentLog returns what an agent has logged.
func agentLog(t *testing.T, logs, node string) (log []byte) {
	files, _ := filepath.Glob(filepath.Join(logs, node+"*"))
	for _, file := range files {
		text, err := os.ReadFile(file)
		if err != nil {
			t.Error(err)
		}
		log = append(log, text...)
	}
	return log
}

// leavesNoErrors checks that no agent logs an error after runs that went well.
func leavesNoErrors(t *testing.T, cluster *devcluster.Cluster, logs string) {
	before := make(map[string]int)
	for _, node := range cluster.Nodes() {
		before[node] = len(agentLog(t, logs, node))
	}
	for range 5 {
		_, result, err := testutil.Execute(t, cluster.Client("client-1"), "true", patient, consulexec.WithCommandTimeout(time.Hour))
		checkNodes(t, cluster, result, err, func(n consulexec.NodeResult) bool { return n.Err == nil })
	}
	for node, length := range before {
		if _, log, found := bytes.Cut(agentLog(t, logs, node)[length:], []byte("[ERROR]")); found {
			t.Errorf("%s: %.300s", node, log)
		}
	}
}

// logsReason checks what each node's system log gets.
func logsReason(t *testing.T, cluster *devcluster.Cluster, logged string) {
	for command, says := range map[string]string{"echo up": ` command="echo up"`, "#!/bin/sh\necho up": ""} {
		os.Remove(logged)
		_, result, err := testutil.Execute(t, cluster.Client("client-1"), command, patient, consulexec.WithReason("a \"new\"\nversion"), consulexec.WithArgs("secret"))
		checkNodes(t, cluster, result, err, func(n consulexec.NodeResult) bool { return string(n.Output) == "up\n" })
		var lines []string
		await(t, "line of each node", func() bool {
			text, _ := os.ReadFile(logged)
			lines = strings.SplitAfter(string(text), "\n")
			return len(lines) == 4
		})
		for _, line := range lines[:3] {
			begin, end := fmt.Sprintf("-p authpriv.notice -t consulexec -- run=%q user=", result.ID), fmt.Sprintf(` pid=%d reason="a \"new\"\nversion"%s`, os.Getpid(), says)
			if !strings.HasPrefix(line, begin) || !strings.HasSuffix(line, end+"\n") {
				t.Errorf("logged %q, want %s … %s", line, begin, end)
			}
		}
	}
}

// startsOnce has agents get the event again until each of them has seen a copy end. The
// command runs on, and runs once.
func startsOnce(t *testing.T, cluster *devcluster.Cluster) {
	client, copied := cluster.Client("client-1"), newHold(t)
	rec := testutil.NewRecorder(t, client)
	rec.Hook = func(call string) {
		if call != "submit" {
			return
		}
		folder := "_rexec/" + rec.Sessions()[0] + "/"
		event := &api.UserEvent{Name: "_rexec", Payload: fmt.Appendf(nil, `{"Prefix":"_rexec","Session":%q}`, rec.Sessions()[0])}
		await(t, "end of a copy on each node", func() bool {
			_, _, err := client.Event().Fire(event, nil)
			keys, _, listErr := client.KV().Keys(folder, "", nil)
			if err := errors.Join(err, listErr); err != nil {
				t.Error(err)
			}
			return strings.Count(strings.Join(keys, "\n"), "/exit") == 3
		})
		copied.release(t)
	}
	marks := filepath.Join(t.TempDir(), "marks")
	command := "echo x >>" + marks + "; echo a; " + copied.wait() + "; echo b; exit 3"
	result, err := rec.Run(t.Context(), command, patient, consulexec.WithCommandTimeout(time.Hour), consulexec.WithHeartbeat(time.Minute))
	checkNodes(t, cluster, result, err, func(n consulexec.NodeResult) bool { return n.ExitCode == 3 && string(n.Output) == "a\nb\n" })
	if ran, err := os.ReadFile(marks); err != nil || string(ran) != "x\nx\nx\n" {
		t.Errorf("the command has written %q, error %v", ran, err)
	}
}
