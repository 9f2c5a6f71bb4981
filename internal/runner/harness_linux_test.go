package runner

// The files *_linux_test.go test the shell program without Consul. A fake agent starts
// jobs as a real one does, and the test checks what they print and what they leave
// behind. A typical test is:
//
//	forEachShell(t, func(t *testing.T, sh shell) {
//		a := newAgent(t, sh)
//		job := a.startCommand(Spec{Command: "echo a; exit 3", RetainOutput: true})
//		job.checkExit(3, "a\n")
//		a.startQuery(job.runID, 0).checkExit(3, "a\n")
//		a.checkNothingIsLeft()
//	})
//
// Tests and commands wait for each other through files in the agent's working directory:
//
//	ready      the command has reached the point that the test waits for (awaitReady)
//	continue   the test lets the command continue (letContinue)
//	ran        the command has run (checkHasNotRun, checkHasRunOnce)
//
// "sleep 4321" stands for a process that runs until it is killed. The number makes it
// easy to find.
//
// The helpers are in these files:
//
//	harness_linux_test.go           the shells under test, files, and waiting
//	harness_agent_linux_test.go     the agent, its files and its processes
//	harness_job_linux_test.go       starting jobs, and checking what they print
//	harness_faults_linux_test.go    patches of the program, failing utilities, small disks
//	harness_sweeper_linux_test.go   the sweeper's clock
//	harness_reaper_linux_test.go    ending the jobs of an interrupted test

import (
	"log"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/consulexec/consulexec/internal/testsupport/testenv"
)

func TestMain(m *testing.M) {
	// Under nohup, the jobs would inherit an ignored SIGHUP. A signal that is caught has
	// its default action in a child.
	if signal.Ignored(syscall.SIGHUP) {
		signal.Notify(make(chan os.Signal, 1), syscall.SIGHUP)
	}

	// An agent passes only three descriptors to a job, whatever this process has inherited.
	for fd := 3; fd < 256; fd++ {
		syscall.CloseOnExec(fd)
	}

	stopReaper, err := startReaper()
	if err != nil {
		log.Fatalf("start the reaper: %v", err)
	}
	defer stopReaper()

	testenv.SetParallel(8)
	m.Run()
}

// A shell is a node's /bin/sh.
type shell struct {
	name string
	path string

	// busyboxDir has the utilities of busybox, and comes first in PATH. It is empty for
	// the other shells.
	busyboxDir string
}

// systemShell is the /bin/sh of this machine.
var systemShell = shell{name: "sh", path: "/bin/sh"}

// testsAllShells is set by the build tag long.
var testsAllShells bool

// forEachShell makes t a parallel test, and calls test with the system's shell. With the
// build tag long, it calls test in a subtest for each supported shell.
func forEachShell(t *testing.T, test func(t *testing.T, sh shell)) {
	t.Parallel()
	if !testsAllShells {
		test(t, systemShell)
		return
	}

	for _, name := range []string{"dash", "bash", "busybox"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			sh := requireShell(t, name)
			if name == "busybox" { // with all its utilities, as on Alpine Linux
				sh.busyboxDir = tempDir(t)
				must(t, exec.Command("busybox", "--install", "-s", sh.busyboxDir).Run())
			}
			test(t, sh)
		})
	}
}

// requireShell returns an installed shell under the name sh, which changes how some behave.
func requireShell(t *testing.T, name string) shell {
	t.Helper()
	testenv.RequireProgram(t, name)

	link := filepath.Join(tempDir(t), "sh")
	must(t, os.Symlink(lookPath(t, name), link))
	return shell{name: name, path: link}
}

// hasBusyboxUtilities reports whether dd, tee and the others are those of busybox.
func (sh shell) hasBusyboxUtilities() bool {
	return sh.busyboxDir != ""
}

// ddMayOmitLength reports whether dd may end without saying how much it has copied. That of busybox never
// says so, and that of uutils does not after SIGINT.
func (sh shell) ddMayOmitLength() bool {
	return sh.hasBusyboxUtilities() || systemHasUutils()
}

// systemHasUutils reports whether the dd of this machine is that of uutils, as on Ubuntu 26.04.
var systemHasUutils = sync.OnceValue(func() bool {
	version, _ := exec.Command("dd", "--version").Output() // others may not know the flag
	return strings.Contains(string(version), "uutils")
})

// lookPath returns the path of a program that the test needs.
func lookPath(t *testing.T, name string) string {
	t.Helper()
	path, err := exec.LookPath(name)
	must(t, err)
	return path
}

// otherUser is the ID of a user who does not run the tests, and of that user's group. A test lets it
// become root, so it is in a range from which neither useradd nor systemd assigns IDs.
const otherUser = 60999

// requireRoot skips a test that only root can set up.
func requireRoot(t *testing.T, purpose string) {
	t.Helper()
	if os.Getuid() != 0 {
		testenv.Unavailable(t, "only root can %s", purpose)
	}
}

// tempDir returns a temporary directory that the group of otherUser can read. Unlike that of
// t.TempDir, its path does not have the test's name, so shell text needs no quotes for it.
//
// The machine's real users must stay out, because a job's PATH may begin with a directory in here to
// which everybody can write.
func tempDir(t *testing.T) string {
	t.Helper()
	dir, err := os.MkdirTemp("", "runner")
	must(t, err)
	t.Cleanup(func() { must(t, os.RemoveAll(dir)) })

	// Only root may do this, and only root runs jobs as another user.
	if err := os.Chown(dir, -1, otherUser); err == nil {
		must(t, os.Chmod(dir, 0o750))
	}
	return dir
}

// writeFile writes an executable file, and returns its path.
func writeFile(t *testing.T, dir, name, content string) string {
	t.Helper()
	path := filepath.Join(dir, name)

	// If a child inherited the open file, executing it would fail with ETXTBSY.
	syscall.ForkLock.RLock()
	err := os.WriteFile(path, []byte(content), 0o755)
	syscall.ForkLock.RUnlock()

	must(t, err)
	return path
}

// glob returns the files in dir that match a pattern.
func glob(dir, pattern string) []string {
	paths, err := filepath.Glob(filepath.Join(dir, pattern))
	if err != nil {
		panic(err) // the pattern is malformed
	}
	return paths
}

// exists reports whether a file in dir matches a pattern.
func exists(dir, pattern string) bool {
	return len(glob(dir, pattern)) > 0
}

// onlyMatch returns the file in dir that matches a pattern. There has to be exactly one.
func onlyMatch(t *testing.T, dir, pattern string) string {
	t.Helper()
	paths := glob(dir, pattern)
	if len(paths) != 1 {
		t.Fatalf("got the files %q, want exactly one %s in %s", paths, pattern, dir)
	}
	return paths[0]
}

// pollTimeout is how long a test waits for a state. It is ample even on a busy machine.
const pollTimeout = time.Minute

// poll waits until isReached returns true, and reports false after pollTimeout. Its
// pauses grow, because many callers search all processes, which is slow.
func poll(isReached func() bool) bool {
	start := time.Now()
	for !isReached() {
		elapsed := time.Since(start)
		if elapsed > pollTimeout {
			return false
		}
		time.Sleep(20*time.Millisecond + min(elapsed/5, time.Second))
	}
	return true
}

// must stops a test that cannot be set up.
func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
