package devcluster

import (
	"os"
	"os/exec"
	"path/filepath"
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

func TestBinaryOnThePathIsUsedOnlyOnRequest(t *testing.T) {
	testenv.RequireLinux(t) // where XDG_CACHE_HOME names the cache

	dir := t.TempDir()
	installed := filepath.Join(dir, "consul")
	cached := filepath.Join(dir, "consulexec", "consul-"+DefaultVersion)
	if err := os.Mkdir(filepath.Dir(cached), 0o755); err != nil {
		t.Fatal(err)
	}
	for _, path := range []string{installed, cached} {
		if err := os.WriteFile(path, nil, 0o755); err != nil {
			t.Fatal(err)
		}
	}
	t.Setenv("PATH", dir)
	t.Setenv("XDG_CACHE_HOME", dir)
	t.Setenv("CONSUL_VERSION", "")

	for requested, want := range map[string]string{"": cached, "consul": installed} {
		t.Setenv("CONSUL_BINARY", requested)
		if got, err := Binary(t.Context()); got != want {
			t.Errorf("with CONSUL_BINARY=%s, got %q and the error %v, want %q", requested, got, err, want)
		}
	}
}
