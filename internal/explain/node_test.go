package explain

import (
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/consulexec/consulexec/internal/nodes"
	"github.com/consulexec/consulexec/internal/optionname"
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

func TestAdviceOnCutOutput(t *testing.T) {
	flags := func(option optionname.Value) string { return "-" + option.Name }

	tests := []struct {
		code     nodes.Code
		style    optionname.Style
		want     string
		unwanted string
	}{
		{code: nodes.OutputOverTotal, want: "WithoutOutput", unwanted: "json"},
		{code: nodes.OutputOverTotal, style: flags, want: "other than json", unwanted: "WithoutOutput"},
		{code: nodes.StderrOverTotal, want: "2>FILE or 2>/dev/null", unwanted: "2>&1"},
		{code: nodes.StderrShortened, want: "2>FILE or 2>/dev/null", unwanted: "2>&1"},
	}
	for _, test := range tests {
		text := describeReason(test.style, nodes.Reason{Code: test.code})
		if !strings.Contains(text, test.want) || strings.Contains(text, test.unwanted) {
			t.Errorf("%s: got %q, want %q and not %q", test.code, text, test.want, test.unwanted)
		}
	}
}
