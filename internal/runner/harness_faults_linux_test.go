package runner

import (
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/consulexec/consulexec/internal/testsupport/testenv"
)

// patch replaces each occurrence of a text in the program, for the following jobs. It
// overrides an earlier patch of the same text. The program has neither comments nor
// indentation (joinFiles), and parts of it are within quotes.
func (a *agent) patch(text, replacement string) {
	a.t.Helper()
	if !strings.Contains(readFunctions+program, text) {
		a.t.Fatalf("cannot patch the program: it does not contain %q", text)
	}
	a.patches[text] = replacement
}

// insertBefore patches the program so that shell text runs in front of a text.
func (a *agent) insertBefore(text, insertion string) {
	a.t.Helper()
	a.patch(text, insertion+"\n"+text)
}

// applyPatches returns a job of the runner with the agent's patches, and with its own
// paths for /bin/sh and the places. The parameters stay as they are.
func (a *agent) applyPatches(job Job) Job {
	replacer := a.patcher()

	// The arguments are: /bin/sh -c launcher tag text
	params, _ := decodeParameters(job)
	assignments := params.assignments()
	code := job.Args[4][len(assignments):]
	job.Args = []string{
		a.shell.path, "-c", replacer.Replace(job.Args[2]),
		job.Args[3], assignments + replacer.Replace(code),
	}
	return job
}

// patcher returns what applies the patches to shell text.
func (a *agent) patcher() *strings.Replacer {
	// Otherwise a test that runs as root would use the machine's own directories.
	const placesOfRoot = "/var/lib /var/cache /root"
	if !strings.Contains(program, placesOfRoot) {
		a.t.Fatalf("cannot patch the program: it does not contain %q", placesOfRoot)
	}

	var pairs []string
	for _, text := range slices.Sorted(maps.Keys(a.patches)) {
		pairs = append(pairs, text, a.patches[text])
	}
	pairs = append(pairs, "/bin/sh", a.shell.path, "/dev/shm", a.shm)
	pairs = append(pairs, "/var/tmp", a.varTmp, placesOfRoot, a.varLib)
	return strings.NewReplacer(pairs...)
}

// shellWait returns shell text that waits until a shell command succeeds.
func shellWait(condition string) string {
	return "until " + condition + "; do sleep 0.1; done"
}

// expireTimeLimitWhen makes the time limit pass as soon as a shell command succeeds, and
// not earlier. The command may use the program's functions, but no single quotes. The
// spec still needs a Timeout, whose value does not matter.
func (a *agent) expireTimeLimitWhen(condition string) {
	a.t.Helper()
	a.patch(`sleep "$cx_time_left"`, shellWait(condition))
}

// delayTimerUntil makes the timer begin to sleep only when a shell command succeeds, so
// that a slow start of the command does not use up its time limit.
func (a *agent) delayTimerUntil(condition string) {
	a.t.Helper()
	a.insertBefore("\nwait_for_time_limit\n", "\n"+shellWait(condition))
}

// requiredUtilities returns the utilities without which the program refuses to run.
func requiredUtilities(t *testing.T) []string {
	t.Helper()
	unwrapped := strings.ReplaceAll(program, "\\\n", "")
	match := regexp.MustCompile(`for cx_utility in (.+); do`).FindStringSubmatch(unwrapped)
	if match == nil {
		t.Fatal("cannot find the list of utilities in check_host")
	}
	return strings.Fields(match[1])
}

// wrapUtility makes shell text run before each start of a utility, for the following
// jobs. The text sees the utility's arguments, and may change them or exit.
func (a *agent) wrapUtility(name, text string) {
	a.t.Helper()
	wrapper := fmt.Sprintf("#!/bin/sh\n%s\nPATH=%s exec %s \"$@\"", text, a.path, name)

	dir := a.makeDir("bin")
	writeFile(a.t, dir, name, wrapper)
	a.path = dir + ":" + a.path
}

// loseRaceInMkdir imitates the mkdir of uutils, which succeeds if a directory appears between its
// look at the path and its system call. If the last path matches a pattern of the shell, mkdir gets
// ready, waits to continue, and then accepts directories that exist. It does not set their mode.
func (a *agent) loseRaceInMkdir(pattern string) {
	a.t.Helper()
	a.wrapUtility("mkdir", `
		for path; do :; done
		case $path in
		`+pattern+`)
			printf %s "$path" >`+racedPathFile+`
			: >ready
			`+shellWait("[ -e continue ]")+`
			set -- -p "$@"
		esac`)
}

// racedPathFile is where the mkdir of loseRaceInMkdir leaves its path.
const racedPathFile = "raced-path"

// awaitRacedPath returns the path for which the mkdir of loseRaceInMkdir is waiting.
func (a *agent) awaitRacedPath() string {
	a.t.Helper()
	a.awaitReady()
	path, err := os.ReadFile(filepath.Join(a.dir, racedPathFile))
	must(a.t, err)
	return string(path)
}

// withBrokenUtility returns a clone of the agent in whose jobs a utility cannot start.
func (a *agent) withBrokenUtility(name string) *agent {
	a.t.Helper()
	broken := a.clone()
	broken.wrapUtility(name, "exit 127")
	return broken
}

// failUtilityOnce makes the nth start of a utility fail, counted from 1.
func (a *agent) failUtilityOnce(name string, nth int) {
	a.t.Helper()
	a.wrapUtility(name, fmt.Sprintf(`
		read -r starts 2>/dev/null <"$0.starts"
		starts=$((starts + 1))
		echo $starts >"$0.starts"
		[ $starts != %d ] || exit 127`, nth))
}

// mountSmallDisk mounts a tmpfs with a limit, such as "size=16k", over a directory.
func (a *agent) mountSmallDisk(dir, limit string) {
	a.t.Helper()
	a.mountTmpfs(dir, 0, limit)
}

// mountTmpfs mounts a tmpfs over a directory until the test is over.
func (a *agent) mountTmpfs(dir string, flags uintptr, options string) {
	a.t.Helper()
	if err := syscall.Mount("none", dir, "tmpfs", flags, options); err != nil {
		testenv.Unavailable(a.t, "mounting a disk needs root with CAP_SYS_ADMIN: %v", err)
	}
	a.t.Cleanup(func() { syscall.Unmount(dir, syscall.MNT_DETACH) })
}
