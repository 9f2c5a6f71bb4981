// Package testenv makes tests independent of the machine on which they run, and says which tests
// are left out of a quick run. It imports nothing of this module, so that the tests of every package can
// use it.
package testenv

import (
	"os"
	"os/exec"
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

// RequireProgram skips the test unless a program is on the PATH. It is for programs that
// a minimal system lacks, such as jq or uptime.
func RequireProgram(t *testing.T, name string) {
	t.Helper()

	if _, err := exec.LookPath(name); err != nil {
		t.Skipf("this test needs the program %s: %v", name, err)
	}
}

// isLong is set by the build tag long.
var isLong bool

// RequireLong skips an exhaustive test unless the build tag long is set, as it is in CI.
func RequireLong(t *testing.T) {
	t.Helper()

	if !isLong {
		t.Skip("this test needs -tags long")
	}
}

// SkipIfShort skips a test that starts programs or is slow under -short.
func SkipIfShort(tb testing.TB) {
	tb.Helper()

	if testing.Short() {
		tb.Skip("too slow for -short")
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
		return min(all, 16)
	}
}
