package integration

import (
	"flag"
	"fmt"
	"os"
	"strconv"
	"testing"

	"github.com/consulexec/consulexec/internal/testsupport/testenv"
	"github.com/consulexec/consulexec/internal/testsupport/testutil"
)

// maxParallelTests is the default of -parallel. It exceeds the number of processors,
// because the tests mostly wait for agents and commands.
var maxParallelTests = 12

func TestMain(m *testing.M) {
	// The command line is parsed later, so it can still override this value.
	if err := flag.Set("test.parallel", strconv.Itoa(maxParallelTests)); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(2)
	}
	os.Exit(testutil.Main(m))
}

// needsConsul skips the test under -short. Otherwise it runs the test in parallel with
// others.
func needsConsul(t *testing.T) {
	t.Helper()
	testenv.SkipIfShort(t)
	t.Parallel()
}
