package exectest

import (
	"testing"

	"github.com/consulexec/consulexec/test/testenv"
)

func TestMain(m *testing.M) {
	testenv.UnsetConsulVariables()
	m.Run()
}
