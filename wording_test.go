package consulexec

import (
	"go/ast"
	"go/parser"
	"go/token"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// A message that had an option in its own text would show that to the users of the program.
func TestMessagesNameOptionsThroughTheirStyle(t *testing.T) {
	mentionsOption := regexp.MustCompile(`\bWith(out)?[A-Z]`)
	isOnlyAName := regexp.MustCompile(`^"\w+"$`)

	// This has the wording for Go code.
	exempt := []string{filepath.Join("internal", "optionname", "style.go")}

	inRoot, _ := filepath.Glob("*.go")
	inInternal, _ := filepath.Glob("internal/*/*.go")
	for _, name := range slices.Concat(inRoot, inInternal) {
		if strings.HasSuffix(name, "_test.go") || slices.Contains(exempt, name) {
			continue
		}

		file, err := parser.ParseFile(token.NewFileSet(), name, nil, 0)
		if err != nil {
			t.Fatal(err)
		}
		for node := range ast.Preorder(file) {
			literal, ok := node.(*ast.BasicLit)
			if ok && mentionsOption.MatchString(literal.Value) && !isOnlyAName.MatchString(literal.Value) {
				t.Errorf("%s has the text %s, want it to use a optionname.Style", name, literal.Value)
			}
		}
	}
}
