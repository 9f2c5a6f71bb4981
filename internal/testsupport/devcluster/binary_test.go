package devcluster

import (
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/consulexec/consulexec/internal/testsupport/testenv"
)

// needsConsul skips a test under -short. Otherwise the test runs in parallel.
func needsConsul(t *testing.T) {
	t.Helper()
	testenv.SkipIfShort(t)
	t.Parallel()
}

// CI also runs this test by itself, to build Consul before other tests need it.
func TestBinaryHasRequestedVersion(t *testing.T) {
	needsConsul(t)

	path, err := Binary(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	out, err := exec.Command(path, "version").Output()
	if err != nil {
		t.Fatalf("%s version: %v", path, err)
	}

	want := "Consul v" + os.Getenv("CONSUL_VERSION")
	if !strings.HasPrefix(string(out), want) {
		t.Errorf("%s version printed %q, want the prefix %q", path, out, want)
	}
}
