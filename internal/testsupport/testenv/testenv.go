// Package testenv makes tests independent of the machine on which they run, and decides which tests
// are skipped in a quick test run. It imports no other package of this module, so that the tests of
// every package can use it.
package testenv

import (
	"flag"
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"strconv"
	"strings"
	"testing"
)

// UnsetConsulVariables removes the CONSUL_* variables from the environment. They may contain the
// address, token and other settings of the developer's own cluster, which Consul's client would
// otherwise apply to the test clusters. Call it from TestMain.
//
// CONSUL_VERSION and CONSUL_BINARY remain set, because they select the Consul that the tests run.
func UnsetConsulVariables() {
	for _, variable := range os.Environ() {
		name, _, _ := strings.Cut(variable, "=")

		choosesConsul := name == "CONSUL_VERSION" || name == "CONSUL_BINARY"
		if strings.HasPrefix(name, "CONSUL_") && !choosesConsul {
			os.Unsetenv(name)
		}
	}
}

// SetParallel sets the default of the -parallel flag to n. It is for tests that spend most of their
// time waiting, which a machine with one processor would otherwise run one after the other. Call it
// from TestMain, before the command line is parsed.
func SetParallel(n int) {
	if err := flag.Set("test.parallel", strconv.Itoa(n)); err != nil {
		panic(err)
	}
}

// noSkipVariable is the environment variable that is set to 1 on a machine that should be able to
// run every test. The script .ci/run sets it when run as root.
const noSkipVariable = "CONSULEXEC_TEST_NO_SKIP"

// Unavailable ends a test that cannot run on this machine because a program, a privilege or a
// feature of the system is missing. Normally it skips the test. If CONSULEXEC_TEST_NO_SKIP is set
// to a nonempty value other than 0, it fails the test instead. To skip only part of a test, put
// that part in a subtest.
func Unavailable(tb testing.TB, format string, args ...any) {
	tb.Helper()

	reason := "cannot run here: " + fmt.Sprintf(format, args...)
	if value := os.Getenv(noSkipVariable); value != "" && value != "0" {
		tb.Fatalf("%s (%s=0 would skip this test)", reason, noSkipVariable)
	}
	tb.Skip(reason)
}

// RequireProgram calls [Unavailable] unless the named program is on the PATH. Use it for programs
// that a minimal system lacks, such as jq or uptime.
func RequireProgram(t *testing.T, name string) {
	t.Helper()

	if _, err := exec.LookPath(name); err != nil {
		Unavailable(t, "this test needs the program %s: %v", name, err)
	}
}

// RequireLinux calls [Unavailable] unless the system is Linux. Use it for a test that needs Linux
// but shares a file with portable tests. For example, a test needs Linux if a node really starts
// the runner (the shell program that supervises a command).
func RequireLinux(t *testing.T) {
	t.Helper()

	if runtime.GOOS != "linux" {
		Unavailable(t, "this test needs Linux")
	}
}

// isLong is set by the build tag long.
var isLong bool

// IsLong reports whether the build tag long is set.
func IsLong() bool {
	return isLong
}

// RequireLong skips an exhaustive test unless the build tag long is set, as it is in CI.
func RequireLong(t *testing.T) {
	t.Helper()

	if !isLong {
		t.Skip("this test needs -tags long")
	}
}

// hasRaceDetector is set by the build tag race.
var hasRaceDetector bool

// HasRaceDetector reports whether the tests run with -race. The longest tests then run only a
// sample of their cases, because the race detector makes them about ten times slower.
func HasRaceDetector() bool {
	return hasRaceDetector
}

// SkipIfShort skips a test under -short. It is for tests that need Consul, build programs, or are slow.
func SkipIfShort(tb testing.TB) {
	tb.Helper()

	if testing.Short() {
		tb.Skip("-short leaves out tests that are slow or need Consul")
	}
}

// Seeds returns how many seeds a randomized test should run. The argument is the test's full number
// of seeds, which Seeds returns unchanged if the build tag long is set. Otherwise the result is 2
// under -short, and at most 8 without that flag.
func Seeds(all uint64) uint64 {
	switch {
	case isLong:
		return all
	case testing.Short():
		return 2
	default:
		return min(all, 8)
	}
}
