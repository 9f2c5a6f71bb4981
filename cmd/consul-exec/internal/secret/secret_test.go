package secret

import (
	"strings"
	"testing"

	"github.com/consulexec/consulexec/cmd/consul-exec/internal/fixture"
)

func TestCodeIsThatOfTheLibrary(t *testing.T) {
	codeOf := func(path string) string {
		_, code, _ := strings.Cut(fixture.ReadFile(t, path), "\npackage secret\n")
		return code
	}

	const original = "../../../../internal/secret/secret.go"
	if got := codeOf("secret.go"); got == "" || got != codeOf(original) {
		t.Errorf("the code in secret.go differs from that in %s, want a copy", original)
	}
}
