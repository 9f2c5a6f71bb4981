package exectest

import (
	"testing"

	"github.com/consulexec/consulexec/internal/testsupport/testenv"
)

func TestMain(m *testing.M) {
	testenv.UnsetConsulVariables()
	testenv.SetParallel(8)
	m.Run()
}
