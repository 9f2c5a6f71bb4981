package completion

import (
	"testing"

	"github.com/consulexec/consulexec/internal/testsupport/testenv"
)

func TestMain(m *testing.M) {
	testenv.UnsetConsulVariables()
	m.Run()
}
