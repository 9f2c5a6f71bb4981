// Package testenv makes tests independent of the machine on which they run, and says which tests
// are left out of a quick run. It imports nothing of this module, so that the tests of every package can
// use it.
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

// UnsetConsulVariables removes the address, the token and the other settings of the
// developer's own cluster from the environment. Consul's client would apply them to the
// clusters of the tests. Call it from TestMain.
//
// CONSUL_VERSION and CONSUL_BINARY remain, because they choose the Consul of the tests.
func UnsetConsulVariables() {
	for _, variable := range os.Environ() {
		name, _, _ := strings.Cut(variable, "=")

		choosesConsul := name == "CONSUL_VERSION" || name == "CONSUL_BINARY"
		if strings.HasPrefix(name, "CONSUL_") && !choosesConsul {
			os.Unsetenv(name)
		}
	}
}

// SetParallel sets the default of -parallel, for tests that mostly wait. Otherwise a machine with one
// processor would run them one after the other. Call it from TestMain, before the command line is parsed.
func SetParallel(n int) {
	if err := flag.Set("test.parallel", strconv.Itoa(n)); err != nil {
		panic(err)
	}
}

// noSkipVariable is 1 on a machine that should be able to run every test. .ci/run sets it for root.
const noSkipVariable = "CONSULEXEC_TEST_NO_SKIP"

// Unavailable ends a test that this machine cannot run, for lack of a program, a privilege or a feature of
// the system. The test is skipped, or fails if CONSULEXEC_TEST_NO_SKIP is set to anything but 0. Use a
// subtest to leave out only a part.
func Unavailable(tb testing.TB, format string, args ...any) {
	tb.Helper()

	reason := "cannot run here: " + fmt.Sprintf(format, args...)
	if value := os.Getenv(noSkipVariable); value != "" && value != "0" {
		tb.Fatalf("%s (%s=0 would skip this test)", reason, noSkipVariable)
	}
	tb.Skip(reason)
}

// RequireProgram calls [Unavailable] unless a program is on the PATH. It is for programs that
// a minimal system lacks, such as jq or uptime.
func RequireProgram(t *testing.T, name string) {
	t.Helper()

	if _, err := exec.LookPath(name); err != nil {
		Unavailable(t, "this test needs the program %s: %v", name, err)
	}
}

// RequireLinux calls [Unavailable] on other systems. It is for tests that need Linux, as when a node really
// starts the runner, and that share a file with tests that run elsewhere too.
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

// HasRaceDetector reports whether the tests run with -race. The longest ones then run only a sample,
// because the detector makes them about ten times as slow.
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

// Seeds returns how many of a random test's seeds to run: all with the build tag long.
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
