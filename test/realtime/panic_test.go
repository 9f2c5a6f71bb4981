package realtime

import (
	"bytes"
	"os"
	"os/exec"
	"testing"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/exectest"
	"github.com/consulexec/consulexec/internal/testsupport/testutil"
)

// After Start, nobody can recover a callback's panic. It ends the program, but only
// when the session and the keys are gone.
func TestPanicAfterStartCleansUpFirst(t *testing.T) {
	const childVariable = "CONSULEXEC_TEST_PANICS" // has the address of the cluster
	if address := os.Getenv(childVariable); address != "" {
		t.Setenv(api.HTTPAddrEnvName, address)
		e, err := consulexec.New("x", consulexec.OnOutput(func(string, []byte) { panic("on purpose") }))
		if err != nil {
			t.Fatal(err)
		}
		if err := e.Start(t.Context()); err != nil {
			t.Fatal(err)
		}
		select {} // only the panic ends this
	}

	srv := exectest.NewServer(testutil.Node("a", succeeds))
	defer srv.Close()
	child := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^"+t.Name()+"$")
	child.Env = append(os.Environ(), childVariable+"="+srv.URL)
	output, err := child.CombinedOutput()

	if err == nil || !bytes.Contains(output, []byte("panic: on purpose")) {
		t.Errorf("the program ended with %v, want the callback's panic; it printed:\n%s", err, output)
	}
	if left := append(srv.Keys(""), srv.Sessions()...); len(left) > 0 {
		t.Errorf("Consul still has %q, want no session or key", left)
	}
}
