package runner

import (
	"bytes"
	"cmp"
	"errors"
	"flag"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"
)

// The files *_linux_test.go do what an agent does with a job. With the build tag long
// they do it with each kind of shell that there is on this machine as the node's /bin/sh.

// TestMain runs more tests at once than there are cores, as most of the time
// they wait for a command to end.
func TestMain(m *testing.M) {
	if signal.Ignored(syscall.SIGHUP) { // by nohup
		// A signal that is caught has its default action in a child.
		signal.Notify(make(chan os.Signal, 1), syscall.SIGHUP)
	}
	// An agent hands three files to a child.
	for fd := 3; fd < 256; fd++ {
		syscall.CloseOnExec(fd)
	}
	flag.Parse()
	if err := flag.Set("test.parallel", "8"); err != nil {
		panic(err)
	}
	os.Exit(m.Run())
}

// A shell is a node's /bin/sh.
type shell struct {
	name, path string
	utilities  string // a directory that comes first in PATH, or nothing
}

// everyShell is set by the build tag long.
var everyShell bool

// eachShell runs a test with /bin/sh, or with each shell that is installed.
func eachShell(t *testing.T, test func(t *testing.T, sh shell)) {
	t.Parallel()
	if !everyShell {
		test(t, shell{name: "sh", path: "/bin/sh"})
		return
	}
	for _, name := range []string{"dash", "bash", "alpine"} {
		sh, ok := findShell(t, strings.Replace(name, "alpine", "busybox", 1))
		if name == "alpine" && ok { // has all utilities of busybox, too
			sh.utilities = t.TempDir()
			must(t, exec.Command("busybox", "--install", "-s", sh.utilities).Run())
		}
		if ok {
			t.Run(name, func(t *testing.T) { t.Parallel(); test(t, sh) })
		}
	}
}

// findShell returns a shell that goes by the name sh.
func findShell(t testing.TB, name string) (sh shell, ok bool) {
	path, err := exec.LookPath(name)
	if err != nil {
		return shell{}, false
	}
	sh = shell{name: name, path: filepath.Join(openDir(t), "sh")}
	must(t, os.Symlink(path, sh.path))
	return sh, true
}

// openDir returns a temporary directory that every user can write to.
func openDir(t testing.TB) string {
	dir := t.TempDir()
	must(t, os.Chmod(filepath.Dir(dir), 0o755), os.Chmod(dir, 0o777|os.ModeSticky))
	return dir
}

// An agent is the environment in which a job runs.
type agent struct {
	t      testing.TB
	sh     shell
	env    []string
	tmp    string // TMPDIR
	shm    string // instead of /dev/shm
	dir    string // its working directory
	tag    string // is in the environment of all that it starts
	forget string // a FIFO: its runs are forgotten when somebody writes to it
	uid    int    // the user, if not this test's

	// edits are replacements in the program, in pairs.
	edits []string
	// limits is a shell command that comes before each job.
	limits string
	// mortal agents are processes of their own, which can be killed.
	mortal bool
}

func newAgent(t testing.TB, sh shell, env ...string) *agent {
	a := &agent{t: t, sh: sh, tmp: openDir(t), shm: openDir(t), dir: openDir(t)}
	a.tag = "CONSULEXEC_TEST=" + a.dir
	a.env = append([]string{"PATH=" + strings.TrimPrefix(sh.utilities+":"+os.Getenv("PATH"), ":"), "PWD=" + a.dir, "TMPDIR=" + a.tmp, a.tag}, env...)
	t.Cleanup(func() { // they may fork meanwhile
		a.untilTrue("an end of all", func() bool { a.signal(syscall.SIGKILL, ""); return len(a.find("")) == 0 })
	})
	// A node forgets its runs not after some time, but if the test says so.
	a.forget = filepath.Join(openDir(t), "forget")
	must(t, syscall.Mkfifo(a.forget, 0o644))
	a.edits = []string{"sleep 60", "(exec <" + a.forget + ")", `cx_agent_seen_at=${cx_agent_seen_at:-`, "[ ! -e " + a.forget + `.now ] || cx_now=$((cx_now + (looks = looks + 1) * 1000000)); cx_agent_seen_at=${cx_agent_seen_at:-`}
	return a
}

// beside returns another agent of the same machine, with the same TMPDIR.
func (a *agent) beside() *agent {
	b := newAgent(a.t, a.sh)
	b.env = append(slices.Clone(a.env), "PWD="+b.dir, b.tag)
	b.tmp, b.shm, b.edits = a.tmp, a.shm, a.edits
	return b
}

// setenv changes the agent's environment.
func (a *agent) setenv(name, value string) { a.env = append(slices.Clip(a.env), name+"="+value) }

// A buffer can be read while it is written to.
type buffer struct {
	mu   sync.Mutex
	text bytes.Buffer
}

func (b *buffer) Write(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.text.Write(p)
}

func (b *buffer) String() string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.text.String()
}

// A started is a job that runs.
type started struct {
	*agent
	id     string
	cmd    *exec.Cmd
	pipe   *os.File
	output buffer
	done   chan struct{}
}

// file writes a file and returns its path.
func (a *agent) file(dir, name string, text []byte) string {
	a.t.Helper()
	path := filepath.Join(dir, name)
	syscall.ForkLock.RLock() // nobody may inherit the open file
	err := os.WriteFile(path, text, 0o755)
	syscall.ForkLock.RUnlock()
	must(a.t, err)
	return path
}

// adapt returns a job for this agent's machine.
func (a *agent) adapt(job Job) Job {
	if len(job.Args) != 5 || !strings.HasSuffix(job.Args[4], program) {
		return job
	}
	for i := 0; i < len(a.edits); i += 2 {
		if !strings.Contains(program, a.edits[i]) {
			a.t.Fatalf("the program has no %q", a.edits[i])
		}
	}
	here := strings.NewReplacer(append(a.edits, "/bin/sh", a.sh.path, "/dev/shm", a.shm)...)
	facts := strings.TrimSuffix(job.Args[4], program)
	job.Args = []string{a.sh.path, "-c", here.Replace(job.Args[2]), job.Args[3], facts + here.Replace(program)}
	return job
}

// start runs a job as an agent does.
func (a *agent) start(job Job) *started {
	a.t.Helper()
	_, id, _ := strings.Cut(strings.Join(job.Args, ""), "cx_run_id='")
	id, _, _ = strings.Cut(id, "'")
	job = a.adapt(job)
	s := &started{agent: a, id: id, done: make(chan struct{})}
	command, script := job.Command, ""
	if len(job.Script) > 0 {
		script = a.file(a.tmp, fmt.Sprint("rexec", rand.Int64()), job.Script)
		os.Chown(script, a.uid, -1)
		command = script
	}
	if len(job.Args) == 0 {
		job.Args = []string{"/bin/sh", "-c", command}
	}
	env := a.env
	switch {
	case a.limits != "":
		job.Args = append([]string{"/bin/sh", "-c", a.limits + `; exec "$@"`, "sh"}, job.Args...)
	case a.mortal: // its arguments are the same for each job
		env = append(slices.Clone(env), "launch="+job.Args[2], "text="+job.Args[4], "tag="+job.Args[3])
		job.Args = []string{a.sh.path, "-c", `l=$launch t=$text n=$tag; unset launch text tag; ` + a.sh.path + ` -c "$l" "$n" "$t"; exit $?`}
	}
	s.cmd = exec.Command(job.Args[0], job.Args[1:]...)
	s.cmd.Env, s.cmd.Dir = env, a.dir
	r, w, err := os.Pipe()
	must(a.t, err)
	s.pipe, s.cmd.Stdout, s.cmd.Stderr = r, w, w
	if a.uid != 0 {
		s.cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: uint32(a.uid), Gid: uint32(a.uid)}}
	}
	err = s.cmd.Start()
	w.Close()
	must(a.t, err)
	go func() {
		defer close(s.done)
		io.Copy(&s.output, r) // an agent waits for the end of the output as well
		s.cmd.Wait()
		r.Close()
		if script != "" {
			os.Remove(script)
		}
	}()
	return s
}

// die ends a mortal agent. Nobody reads the job's output any more.
func (s *started) die() {
	s.t.Helper()
	must(s.t, s.cmd.Process.Kill())
	s.pipe.Close()
	<-s.done
}

// A result is what a job has printed before its note, and the note.
type result struct {
	output string
	errors string // if they came apart
	note   Trailer
	noted  bool
	code   int
}

// printed returns what has come after the begin, or all if that has not come.
func (s *started) printed() string {
	text := s.output.String()
	_, after, found := strings.Cut(text, string(Begin(s.id)))
	if !found {
		return text
	}
	return after
}

// wait waits for the job's end.
func (s *started) wait() (r result) {
	s.t.Helper()
	select {
	case <-s.done:
	case <-time.After(2 * time.Minute):
		s.t.Fatalf("the job does not end: output %.200q, %v", s.output.String(), s.agent)
	}
	var note string
	r.output, note, r.noted = strings.Cut(s.printed(), string(Mark(s.id)))
	if rest, n := ParseStderr([]byte(note)); n >= 0 {
		r.errors = string(rest[:min(n, len(rest))])
		note, r.noted = strings.CutPrefix(string(rest[len(r.errors):]), string(Mark(s.id)))
	}
	if r.noted {
		r.note, r.noted = ParseTrailer([]byte(note))
		if !r.noted {
			s.t.Errorf("bad note %q", note)
		}
	}
	r.code = s.cmd.ProcessState.ExitCode()
	return r
}

// check checks the end of a job that has a note.
func (s *started) check(what, output string, note Trailer) {
	s.t.Helper()
	r := s.wait()
	if s.sh.utilities != "" && r.note.Length < 0 {
		note.Length = -1 // busybox's dd does not say how much it has copied
	}
	if r.output != output || r.note != note || !r.noted || !note.IsAuthentic(r.code, nil) {
		s.t.Errorf("%s: exit status %d, %d bytes of output %.200q, note %+v; want %d bytes %.200q, note %+v", what, r.code, len(r.output), r.output, r.note, len(output), output, note)
	}
}

// ended returns the note of a command that has ended like that.
func ended(status int, output string) Trailer {
	return Trailer{Status: status, Length: int64(len(output))}
}

// run starts a command as a run of its own.
func (a *agent) run(spec Spec) *started {
	a.t.Helper()
	return a.start(killable(spec).Job(runID(), "start"))
}

// killable returns the spec of something that can be ended. Without a limit it
// has none.
func killable(s Spec) *Spec {
	s.Killable, s.Retention = true, cmp.Or(s.Retention, 5*time.Minute)
	if s.MaxOutput == 0 {
		s.MaxOutput = NoLimit
	}
	return &s
}

// kept returns the spec of something whose output the node keeps.
func kept(s Spec) *Spec {
	s.RetainOutput = true
	return killable(s)
}

// find returns the processes of the agent's jobs whose arguments match a regular expression.
func (a *agent) find(args string) (pids []int) {
	names, _ := filepath.Glob("/proc/[0-9]*")
	for _, name := range names {
		pid, _ := strconv.Atoi(filepath.Base(name))
		if env, _ := os.ReadFile(name + "/environ"); bytes.Contains(env, []byte(a.tag+"\x00")) && regexp.MustCompile(args).MatchString(arguments(pid)) {
			pids = append(pids, pid)
		}
	}
	return pids
}

// count returns how many processes with these arguments run.
func (a *agent) count(args string) int { return len(a.find("^" + args + " $")) }

// signal sends a signal to what find returns.
func (a *agent) signal(signal syscall.Signal, args string) {
	for _, pid := range a.find(args) {
		syscall.Kill(pid, signal)
	}
}

// arguments returns the arguments of a process, each before a space.
func arguments(pid int) string {
	text, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pid))
	return strings.ReplaceAll(string(text), "\x00", " ")
}

// String returns what the node knows of the runs, and its processes.
func (a *agent) String() string {
	all, _ := filepath.Glob(a.shm + "/*/*")
	for _, pid := range a.find("") {
		all = append(all, arguments(pid))
	}
	return strings.ReplaceAll(fmt.Sprintf("%.200q", all), a.shm, "")
}

// has reports whether there is a file of that pattern in a directory.
func has(dir, pattern string) bool {
	files, err := filepath.Glob(filepath.Join(dir, pattern))
	return err == nil && len(files) > 0
}

// nothingLeft checks that there is no process and no file of the agent's jobs as soon as
// their time is over.
func (a *agent) nothingLeft() {
	a.t.Helper()
	a.file(filepath.Dir(a.forget), "forget.now", nil)
	forget, err := os.OpenFile(a.forget, os.O_RDWR, 0)
	must(a.t, err)
	defer forget.Close()
	a.untilTrue("an end of all", func() bool { return !has(a.tmp, "*") && !has(a.shm, "*") && len(a.find("")) == 0 })
}

// until waits until the command has made a file.
func (s *started) until(file string) {
	s.t.Helper()
	s.untilTrue("a file "+file, func() bool { return has(s.dir, file) })
}

// untilTrue waits for something. It looks less and less often, as a look at all processes is slow.
func (a *agent) untilTrue(what string, is func() bool) {
	a.t.Helper()
	for began := time.Now(); !is(); time.Sleep(20*time.Millisecond + min(time.Since(began)/5, time.Second)) {
		if time.Since(began) > time.Minute {
			a.t.Fatalf("there is not %s; %v", what, a)
		}
	}
}

// runID returns the ID of a run.
func runID() string {
	return fmt.Sprintf("%08x-0000-0000-0000-%012x", os.Getpid(), rand.Int64N(1<<48))
}

func look(program string) string {
	path, err := exec.LookPath(program)
	if err != nil {
		return "/no/such/" + program
	}
	return path
}

// mount puts a small disk in the place of a directory.
func (a *agent) mount(dir, limit string) {
	if err := syscall.Mount("none", dir, "tmpfs", 0, limit); err != nil {
		a.t.Skipf("only root can mount a small disk: %v", err)
	}
	a.t.Cleanup(func() { syscall.Unmount(dir, syscall.MNT_DETACH) })
}

// wrap has shell text run at each start of a utility.
func (a *agent) wrap(name, text string) {
	bin, path := a.t.TempDir(), a.env[0]
	a.file(bin, name, fmt.Appendf(nil, "#!/bin/sh\n%s\n%s exec %s \"$@\"", text, path, name))
	a.env = append([]string{strings.Replace(path, "=", "="+bin+":", 1)}, a.env[1:]...)
}

// fail has a utility fail once, after it was started some times.
func (a *agent) fail(name string, after int) {
	a.wrap(name, fmt.Sprintf(`read -r n 2>/dev/null <"$0.n"; echo $((n + 1)) >"$0.n"; [ ${n:-0} != %d ] || exit 127`, after))
}

// must ends a test that can't be set up.
func must(t testing.TB, errs ...error) {
	t.Helper()
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
}
