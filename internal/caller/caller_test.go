package caller

import (
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"testing"

	"github.com/consulexec/consulexec/internal/testsupport/testenv"
)

// If this variable is set, the test binary prints its Name and exits.
const printNameVariable = "CONSUL_TEST_PRINT_NAME"

func TestMain(m *testing.M) {
	if os.Getenv(printNameVariable) != "" {
		fmt.Print(Name())
		return
	}

	testenv.UnsetConsulVariables()
	m.Run()
}

// nameOfEndedProcess returns the Name of a local process that has exited.
func nameOfEndedProcess(t *testing.T) string {
	t.Helper()

	cmd := exec.Command(os.Args[0])
	cmd.Env = append(os.Environ(), printNameVariable+"=1")
	name, err := cmd.Output()
	if err != nil || len(name) == 0 {
		t.Fatalf("the child process printed %q with error %v, want its name", name, err)
	}
	return string(name)
}

func TestHasCrashedOnlyIfCertain(t *testing.T) {
	const prefix = "consulexec x by "
	ended := nameOfEndedProcess(t)
	hostAndPID := ended[:strings.Index(ended, "]")+1]

	tests := []struct {
		name    string
		session string
		want    bool
	}{
		// Only Linux identifies the PID namespace.
		{name: "ended process", session: prefix + ended, want: runtime.GOOS == "linux"},
		{name: "this process", session: prefix + Name()},
		{name: "another PID namespace", session: prefix + hostAndPID + " 0123456789abcdef"},
		{name: "malformed PID namespace", session: prefix + ended[:len(ended)-1] + "x"},
		{name: "no PID namespace", session: prefix + hostAndPID},
		{name: "ended process of another program", session: "backup by " + ended},
		{name: "another program", session: "another program's session"},
		{name: "no name", session: ""},
	}
	for _, test := range tests {
		t.Run(test.name, func(t *testing.T) {
			if got := HasCrashed(test.session); got != test.want {
				t.Errorf("HasCrashed(%q) = %v, want %v", test.session, got, test.want)
			}
		})
	}
}
