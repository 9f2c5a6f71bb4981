package integration

import (
	"bytes"
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/test/devcluster"
	"github.com/consulexec/consulexec/test/testutil"
)

// A host is a way to start an agent. Each job is right on each host, or its error names
// what an operator can mend.
type host struct {
	name string

	// setup is shell text that prepares the host before each start of the agent. It runs in
	// the agent's directory, and as root in a mount namespace of its own. It may change
	// $agent, the agent's program, and $become, a command that becomes the agent. If it
	// fails, this machine can't be such a host.
	setup string

	// as is a program by which commands start others, such as "sudo -n".
	as string

	// fault is shell text that runs in the middle of each command.
	fault string

	// but names the jobs that may fail here, with a regular expression for their errors.
	but map[string]string
}

// hosts are the hosts of everyday tests. With the tag long there are more.
var hosts = []host{
	{name: "gnu"},
	{name: "busybox", setup: busybox},
	{name: "user", setup: asUser, as: "sudo -n"},
	{name: "shm-emptied", setup: ownShm, fault: `until rm -rf /dev/shm/.[!.]*; do :; done 2>/dev/null`},
}

// Parts of setup.
const (
	// busybox has its utilities first in the PATH, and its shell as /bin/sh.
	busybox = `mkdir -p bin; busybox --install -s bin; mount --bind /bin/busybox /bin/sh; PATH=$PWD/bin:$PATH`

	// ownShm gives the agent a /dev/shm that no other agent has.
	ownShm = `mkdir -p shm; mount --bind shm /dev/shm;`

	// asUser starts the agent as HashiCorp's packages do: by a user without rights or a
	// login shell, who may use sudo as $sudoers says, or for everything.
	asUser = `u=${u:-65534}; chown -R $u .; chmod 711 . ..; unset SHELL
		echo "${sudoers:-ALL ALL=(ALL) NOPASSWD: ALL}" >sudoers; chown 0 sudoers; chmod 440 sudoers; mount --bind sudoers /etc/sudoers
		: >consul; mount --bind "$agent" consul; agent=$PWD/consul
		become="setpriv --reuid=$u --regid=$u --clear-groups --pdeathsig KILL"
		`
)

// A trial is a job that runs on all hosts at once.
type trial struct {
	name    string
	command string
	options []consulexec.Option

	// then happens when the command is in its middle on each host, or has ended there.
	then func(t *testing.T, f *fleet, cancel func())

	// right reports whether a node did what the job asks for.
	right func(n consulexec.NodeResult, output string) bool
}

// exited returns a trial's right for a command that ends by itself.
func exited(code int, want string) func(consulexec.NodeResult, string) bool {
	return func(n consulexec.NodeResult, output string) bool {
		return n.Err == nil == (code == 0) && n.State == consulexec.StateExited && n.ExitCode == code && output == want && !n.Truncated
	}
}

var trials = []trial{
	{
		name: "plain", command: "echo end", right: exited(0, "middle\nend\n"),
	},
	{
		name: "script", command: `printf '%s|' "$SECRET" "$@"; cat; exit 9`,
		options: []consulexec.Option{
			consulexec.WithArgs("a  b", "it's"), consulexec.WithEnv(map[string]string{"SECRET": secret}),
			consulexec.WithStdin([]byte(input)),
		},
		right: exited(9, "middle\n"+secret+"|a  b|it's|"+input),
	},
	{
		name: "time limit", command: "timeout 999 $AS sleep $NAP; :", options: []consulexec.Option{consulexec.WithCommandTimeout(5 * time.Second)},
		right: func(n consulexec.NodeResult, output string) bool {
			return n.State == consulexec.StateExited && n.TimedOut && output == "middle\n"
		},
	},
	{
		name: "output limit", command: "seq 1000 9999; exit 5", options: []consulexec.Option{consulexec.WithMaxOutput(5000)},
		right: func(n consulexec.NodeResult, output string) bool {
			return n.State == consulexec.StateExited && n.ExitCode == 5 && n.Truncated &&
				len(n.Output) == 5000 && strings.HasPrefix("middle\n"+count(1000, 9999), output)
		},
	},
	{
		name: "cancel", command: "timeout 999 $AS sleep $NAP; :", options: []consulexec.Option{consulexec.WithKillOnCancel()},
		then: func(_ *testing.T, _ *fleet, cancel func()) { cancel() },
		right: func(n consulexec.NodeResult, output string) bool {
			return n.State == consulexec.StateKilled && output == "middle\n"
		},
	},
	{
		name: "recovery", command: "wait_for down; seq 1000 1999; wait_for up; seq 2000 2999; exit 7",
		options: []consulexec.Option{consulexec.WithRecovery(5 * time.Minute)},
		then:    func(t *testing.T, f *fleet, _ func()) { f.restart(t) },
		right:   exited(7, "middle\n"+count(1000, 2999)),
	},
	{
		name: "ID", command: "seq 1000 1999; exit 3", options: []consulexec.Option{consulexec.WithID("ID", time.Hour), consulexec.WithCommandTimeout(time.Hour)},
		right: exited(3, "middle\n"+count(1000, 1999)),
	},
	{
		name: "ID", command: "seq 1000 1999; exit 3", options: []consulexec.Option{consulexec.WithID("ID", time.Hour), consulexec.WithCommandTimeout(time.Hour)},
		right: exited(3, "middle\n"+count(1000, 1999)),
	},
}

var secret = fmt.Sprint("a secret of TestHosts ", rand.Int()) // other tests share /dev/shm

var input = strings.Repeat("all of this is input\n", 1000)

// count returns what seq prints.
func count(from, to int) string {
	var b strings.Builder
	for i := from; i <= to; i++ {
		fmt.Fprintln(&b, i)
	}
	return b.String()
}

// only chooses hosts: go test -tags long -run TestHosts ./test/integration -hosts 'busybox|tmp'
var only = flag.String("hosts", "", "a regular expression for the hosts of TestHosts")

// A fleet has an agent on each host.
type fleet struct {
	cluster *devcluster.Cluster
	hosts   []host
	naps    map[string]string // how long the commands of a host sleep: no other process has this argument
	dir     string            // for what commands and the test tell each other
}

// TestHosts runs the same jobs on hosts of all kinds.
func TestHosts(t *testing.T) {
	if needsMachine(t); len(hosts) < 10 {
		t.Parallel()
	}
	f := &fleet{dir: worldWritableDir(t), naps: make(map[string]string)}
	nodes := []devcluster.Node{{Name: "server", Server: true, ExecDisabled: true}}
	for _, h := range hosts {
		if !regexp.MustCompile(*only).MatchString(h.name) {
			continue
		}
		nap := fmt.Sprint(1<<30 + rand.N(1<<30))
		node := h.node(f.dir, nap)
		if err := trySetup(t, node); err != nil {
			t.Logf("%s is left out: %v", h.name, err)
			continue
		}
		f.hosts, f.naps[h.name], nodes = append(f.hosts, h), nap, append(nodes, node)
	}
	f.cluster = startCluster(t, devcluster.Config{Nodes: nodes})
	for _, job := range trials {
		t.Run(job.name, func(t *testing.T) { f.run(t, job) })
	}
	t.Run("left", f.left)
}

// worldWritableDir returns a directory to which any user may write.
func worldWritableDir(t *testing.T) string {
	open := t.TempDir()
	for _, dir := range []string{open, filepath.Dir(open)} {
		if err := os.Chmod(dir, 0o777); err != nil {
			t.Fatal(err)
		}
	}
	return open
}

// left checks what stays on each host after all runs: one sweeper at most, and no secret.
func (f *fleet) left(t *testing.T) {
	all, err := f.cluster.Processes()
	if err != nil {
		t.Error(err)
	}
	parents := zombies(t)
	var walked []os.FileInfo
	stay := make(map[string][]string)
	for _, p := range all {
		if p.Node == "server" { // which has had the job
			continue
		}
		for _, file := range files(p, &walked) {
			if text, _ := os.ReadFile(file); bytes.Contains(text, []byte(secret)) {
				t.Errorf("%s: a secret is in %s of %.100q", p.Node, file, p.Args)
			}
		}
		if !slices.Contains(p.Args, "agent") {
			stay[p.Node] = append(stay[p.Node], fmt.Sprintf("%.150q", p.Args))
		}
		if slices.Contains(parents, p.PID) {
			t.Errorf("%s: a process of %.100q is a zombie", p.Node, p.Args)
		}
	}
	for node, processes := range stay {
		if len(processes) > 2 { // the sweeper and its sleep
			t.Errorf("%s: %d processes: %s", node, len(processes), processes)
		}
	}
}

// files returns the files that a process has open, and those in its TMPDIR and /dev/shm
// unless these were walked before.
func files(p devcluster.Process, walked *[]os.FileInfo) (regular []string) {
	proc := fmt.Sprintf("/proc/%d/", p.PID)
	found, _ := filepath.Glob(proc + "fd/*") // the pattern is valid
	env, _ := os.ReadFile(proc + "environ")
	dirs := []string{"/dev/shm"}
	for v := range strings.SplitSeq(string(env), "\x00") {
		if tmp, ok := strings.CutPrefix(v, "TMPDIR="); ok {
			dirs = append(dirs, tmp)
		}
	}
	for _, dir := range dirs {
		info, err := os.Stat(proc + "root" + dir)
		if err != nil || slices.ContainsFunc(*walked, func(other os.FileInfo) bool { return os.SameFile(info, other) }) {
			continue
		}
		*walked = append(*walked, info)
		filepath.WalkDir(proc+"root"+dir, func(path string, _ os.DirEntry, _ error) error {
			found = append(found, path)
			return nil // others may remove files meanwhile
		})
	}
	for _, file := range found {
		if info, err := os.Stat(file); err == nil && info.Mode().IsRegular() {
			regular = append(regular, file)
		}
	}
	return regular
}

// node returns the node of a host.
func (h host) node(dir, nap string) devcluster.Node {
	start := []string{"sh", "-c", "set -e; agent=$1 become=; shift\n" + h.setup + "\n" + `exec $become "$agent" "$@"`, "sh"}
	if os.Getuid() == 0 {
		start = append([]string{"unshare", "-m"}, start...)
	}
	return devcluster.Node{Name: h.name, Start: start, Env: []string{
		"DIR=" + dir, "HOST=" + h.name, "NAP=" + nap, "AS=" + h.as, "FAULT=" + h.fault,
	}}
}

// trySetup starts a node, with another program in place of its agent.
func trySetup(t *testing.T, node devcluster.Node) error {
	dir := filepath.Join(t.TempDir(), "node")
	if err := os.MkdirAll(filepath.Join(dir, "tmp"), 0o700); err != nil {
		return err
	}
	cmd := exec.CommandContext(t.Context(), node.Start[0], append(node.Start[1:], "/bin/true")...)
	cmd.Dir, cmd.Env = dir, slices.Concat(os.Environ(), node.Env, []string{"TMPDIR=" + dir + "/tmp"})
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("%w: %s", err, bytes.TrimSpace(out))
	}
	return nil
}

// restart kills the agents of all hosts, and starts them when the commands have gone on.
func (f *fleet) restart(t *testing.T) {
	names := f.names()
	for _, name := range names {
		if err := f.cluster.Kill(name); err != nil {
			t.Error(err)
		}
	}
	f.tell(t, "down")
	if err := f.cluster.Restart(names...); err != nil {
		t.Error(err)
	}
	f.tell(t, "up")
}

// tell lets the commands go on that wait for a word.
func (f *fleet) tell(t *testing.T, word string) {
	if err := os.WriteFile(filepath.Join(f.dir, word), nil, 0o644); err != nil {
		t.Error(err)
	}
}

func (f *fleet) names() (names []string) {
	for _, h := range f.hosts {
		names = append(names, h.name)
	}
	return names
}

// run runs a job on all hosts.
func (f *fleet) run(t *testing.T, job trial) {
	ctx, cancel := context.WithTimeout(t.Context(), deadline)
	defer cancel()
	rec := testutil.NewRecorder(t, f.cluster.Client("server"))
	middle, inMiddle := make(chan struct{}), make(map[string]bool)
	rec.Hook = func(call string) {
		what, node, _ := strings.Cut(call, " ")
		node, _, _ = strings.Cut(node, " ")
		if what == "output" && !strings.Contains(string(rec.Output[node]), "middle\n") || node == "" || what == "ack" || inMiddle[node] {
			return
		}
		if inMiddle[node] = true; len(inMiddle) == len(f.hosts) {
			close(middle)
		}
	}
	// Programs that the command starts print nothing but what they have to.
	command := `unset LD_PRELOAD LC_ALL; echo x >>"$DIR/$HOST ` + job.name + `"
		wait_for() { while [ ! -e "$DIR/$1" ]; do sleep 0.1; done; }
		eval "$FAULT"; echo middle; ` + job.command
	if job.name == "script" {
		command = "#!/bin/sh\n" + command
	}
	e := rec.New(command, append(job.options, patient, consulexec.WithNodes(f.names()...))...)
	if err := e.Start(ctx); err != nil {
		t.Fatal(err)
	}
	if job.then != nil {
		select {
		case <-middle:
			job.then(t, f, cancel)
		case <-ctx.Done():
		}
	}
	result, err := rec.Check(e)
	t.Logf("%v, error %.100v", result.Ended.Sub(result.Started).Round(time.Millisecond), err)
	for _, h := range f.hosts {
		n, _ := result.Node(h.name)
		if err := f.check(t, job, h, n); err != nil {
			t.Errorf("%s: %v: %v, exit status %d, error %v, %d bytes of output: %s", h.name, err, n.State, n.ExitCode, n.Err, len(n.Output), ends(n.Output))
		}
	}
}

// ends returns the first and last bytes of output.
func ends(output []byte) string {
	if len(output) <= 300 {
		return fmt.Sprintf("%q", output)
	}
	return fmt.Sprintf("%q … %q", output[:200], output[len(output)-50:])
}

// noise is what shells print as they start on some hosts, before they run the command.
var noise = regexp.MustCompile(`^(.*(setlocale|ld\.so|getcwd|function definition).*\n)*`)

// check returns what is wrong with a job on a host. It ends what the command has left.
func (f *fleet) check(t *testing.T, job trial, h host, n consulexec.NodeResult) error {
	marks, err := os.ReadFile(filepath.Join(f.dir, h.name+" "+job.name))
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}
	left := withArgument(t, f.naps[h.name])
	for _, pid := range left {
		syscall.Kill(pid, syscall.SIGKILL)
	}
	but, may := h.but[job.name]

	// If a host has lost all output of a recorded result, that is truncated, but no error.
	mayLoseOutput := may && regexp.MustCompile(but).MatchString("output is missing")
	if mayLoseOutput && n.Replayed && n.Truncated && len(n.Output) == 0 && n.ExitCode == 3 {
		but = "^exit status 3$"
	}

	switch started := bytes.Count(marks, []byte("x")); {
	case started > 1:
		return fmt.Errorf("it has started %d times", started)
	case started == 0 && n.State == consulexec.StateLost:
		return errors.New("it has not started, and is no mystery")
	case len(left) > 0 && (n.State == consulexec.StateKilled || n.Err == nil):
		return errors.New("it goes on")
	case len(left) == 0 && job.right(n, noise.ReplaceAllString(string(n.Output), "")):
		return nil
	case may && n.Err != nil && regexp.MustCompile(but).MatchString(n.Err.Error()):
		t.Logf("%s: %v", h.name, n.Err)
		return nil
	default:
		return fmt.Errorf("wrong, with %d processes left", len(left))
	}
}

// zombies returns the parents of this machine's zombies.
func zombies(t *testing.T) (parents []int) {
	for _, stat := range readProc(t, "stat") {
		_, rest, _ := strings.Cut(stat, ") Z ") // a name may have parentheses, but hardly these
		var parent int
		if n, _ := fmt.Sscan(rest, &parent); n == 1 {
			parents = append(parents, parent)
		}
	}
	return parents
}

// withArgument returns the processes of this machine that have an argument.
func withArgument(t *testing.T, argument string) (pids []int) {
	for pid, args := range readProc(t, "cmdline") {
		if slices.Contains(strings.Split(args, "\x00"), argument) && !strings.HasPrefix(args, "timeout") { // busybox's is a daemon, which ends a second later
			pids = append(pids, pid)
		}
	}
	return pids
}

// readProc returns a file of each process of this machine.
func readProc(t *testing.T, name string) map[int]string {
	entries, err := os.ReadDir("/proc")
	if err != nil {
		t.Error(err)
	}
	texts := make(map[int]string)
	for _, e := range entries {
		if pid, err := strconv.Atoi(e.Name()); err == nil {
			text, _ := os.ReadFile(filepath.Join("/proc", e.Name(), name)) // the process may have ended
			texts[pid] = string(text)
		}
	}
	return texts
}
