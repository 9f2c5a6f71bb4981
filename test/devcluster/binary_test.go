package devcluster

import (
	"os"
	"os/exec"
	"strings"
	"testing"
)

func needsConsul(t *testing.T) {
	t.Helper()
	if testing.Short() {
		t.Skip("starts real Consul agents")
	}
	t.Parallel()
}

// TestBinary builds Consul if it is missing. It has the version that was asked for.
func TestBinary(t *testing.T) {
	needsConsul(t)
	path, err := Binary(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	out, err := exec.Command(path, "version").Output()
	if want := "Consul v" + os.Getenv("CONSUL_VERSION"); err != nil || !strings.HasPrefix(string(out), want) {
		t.Errorf("%s, error %v, want %s", out, err, want)
	}
}
