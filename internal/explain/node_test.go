package explain

import (
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/consulexec/consulexec/internal/nodes"
)

func TestEveryReasonHasItsOwnText(t *testing.T) {
	source, err := os.ReadFile("../nodes/reason.go")
	if err != nil {
		t.Fatal(err)
	}
	declarations := regexp.MustCompile(`Code = "(\w+)"`).FindAllStringSubmatch(string(source), -1)
	if len(declarations) == 0 {
		t.Fatal("found no code")
	}

	for _, match := range declarations {
		code := match[1]
		text := describeReason(nil, nodes.Reason{Code: nodes.Code(code), Detail: "x"})
		if strings.HasPrefix(text, code+":") {
			t.Errorf("the code %s is shown as %q, like an unknown one", code, text)
		}
	}
}
