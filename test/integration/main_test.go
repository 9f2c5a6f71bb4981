package integration

import (
	"os"
	"testing"

	"github.com/consulexec/consulexec/internal/testsupport/testenv"
	"github.com/consulexec/consulexec/internal/testsupport/testutil"
)

// maxParallelTests is the default of -parallel. It exceeds the number of processors,
// because the tests mostly wait for agents and commands.
var maxParallelTests = 12

func TestMain(m *testing.M) {
	testenv.SetParallel(maxParallelTests)
	os.Exit(testutil.Main(m))
}

// needsConsul skips the test under -short. Otherwise it runs the test in parallel with
// others.
func needsConsul(t *testing.T) {
	t.Helper()
	testenv.SkipIfShort(t)
	t.Parallel()
}
