package consulexec_test

import (
	"testing"

	"github.com/consulexec/consulexec/exectest"
)

// Example uses the default client and has no output to compare, so go test would only
// compile it.
func TestPackageExampleRunsCommand(t *testing.T) {
	srv := exectest.NewServer(exectest.Node("web-1", exectest.WithService("web"), answers("up 3 days\n", 0)))
	defer srv.Close()
	t.Setenv("CONSUL_HTTP_ADDR", srv.URL)

	Example() // exits the process if the run fails

	if n := srv.Executions("web-1"); n != 1 {
		t.Errorf("the node ran the command %d times, want once", n)
	}
}
