// Package realtime tests complete runs on exectest that need sockets or processes, and so
// cannot use the fake clock of testing/synctest.
//
// They are apart from package scenarios because CI runs that at a low priority, where a
// request can time out while it waits for a processor.
package realtime

import (
	"os"
	"testing"
	"time"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/exectest"
	"github.com/consulexec/consulexec/internal/recordstore"
	"github.com/consulexec/consulexec/internal/testsupport/testutil"
)

func TestMain(m *testing.M) {
	recordstore.Iterations = 1 // checksums are slow on purpose
	os.Exit(testutil.Main(m))
}

type options = []consulexec.Option

var (
	withID       = consulexec.WithID("deploy 7/ä", time.Hour)
	batchesOfOne = consulexec.WithBatches("1")
	succeeds     = testutil.Up
	healthReads  = exectest.Path("GET", "/v1/health/")
)

func checkNoError(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Errorf("got the error %q, want none", err)
	}
}

func checkText(t *testing.T, name, got, want string) {
	t.Helper()
	if got != want {
		t.Errorf("%s is %q, want %q", name, got, want)
	}
}
