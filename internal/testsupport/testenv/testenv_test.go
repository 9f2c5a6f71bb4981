package testenv

import (
	"os"
	"os/exec"
	"strings"
	"testing"
)

func TestMissingProgramSkipsOrFails(t *testing.T) {
	const childVariable = "CONSULEXEC_TEST_CHILD"
	if os.Getenv(childVariable) != "" {
		RequireProgram(t, "no-such-program")
		return
	}

	verdicts := map[string]string{"": "--- SKIP", "0": "--- SKIP", "1": "--- FAIL", "true": "--- FAIL"}
	for value, want := range verdicts {
		child := exec.CommandContext(t.Context(), os.Args[0], "-test.v", "-test.run", t.Name())
		child.Env = append(os.Environ(), childVariable+"=1", noSkipVariable+"="+value)

		output, err := child.CombinedOutput()

		if !strings.Contains(string(output), want) || !strings.Contains(string(output), "no-such-program") {
			t.Errorf("%s=%s: got %q and the error %v, want %q", noSkipVariable, value, output, err, want)
		}
	}
}
