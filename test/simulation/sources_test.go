package simulation

import (
	"go/ast"
	"go/doc"
	"go/parser"
	"go/token"
	"go/types"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

func TestEveryPromiseAndExceptionHasASource(t *testing.T) {
	positions := token.NewFileSet()
	headings := readHeadings(t, "../../docs/reliability.md", "../../docs/ids-and-rollouts.md")
	isDeclared := readDeclarations(t, positions)

	numRules := 0
	for node := range ast.Preorder(parseFile(t, positions, "promises_test.go")) {
		rule, isRule := ruleOf(node)
		if !isRule {
			continue
		}
		numRules++

		source, _, _ := strings.Cut(rule[1:], ": ")
		if !headings[source] && !isDeclared(source) {
			t.Errorf("%s cites %q, want a heading or a public name", positions.Position(node.Pos()), source)
		}
	}

	if numRules < len(allPromises) {
		t.Errorf("found %d rules, want at least one for each of %d promises", numRules, len(allPromises))
	}
}

// ruleOf returns the source code of the last argument, if node calls c.promises or c.except.
func ruleOf(node ast.Node) (rule string, isRule bool) {
	call, isCall := node.(*ast.CallExpr)
	if !isCall {
		return "", false
	}
	function := types.ExprString(call.Fun)
	if function != "c.promises" && function != "c.except" {
		return "", false
	}
	return types.ExprString(call.Args[len(call.Args)-1]), true
}

// readHeadings returns the set of the headings in these Markdown files.
func readHeadings(t *testing.T, pages ...string) map[string]bool {
	t.Helper()
	heading := regexp.MustCompile(`(?m)^#+ (.*)$`)

	headings := make(map[string]bool)
	for _, page := range pages {
		text, err := os.ReadFile(page)
		if err != nil {
			t.Fatal(err)
		}
		for _, match := range heading.FindAllStringSubmatch(string(text), -1) {
			headings[match[1]] = true
		}
	}
	return headings
}

// readDeclarations returns a function that knows the library's public names, such as "Run" and
// "Result.Done".
func readDeclarations(t *testing.T, positions *token.FileSet) func(name string) bool {
	t.Helper()

	paths, err := filepath.Glob("../../*.go")
	if err != nil {
		t.Fatal(err)
	}
	var files []*ast.File
	for _, path := range paths {
		files = append(files, parseFile(t, positions, path))
	}
	library, err := doc.NewFromFiles(positions, files, "consulexec")
	if err != nil {
		t.Fatal(err)
	}

	return func(name string) bool {
		if typeName, member, isMember := strings.Cut(name, "."); isMember {
			return library.Parser().LookupSym(typeName, member)
		}
		return library.Parser().LookupSym("", name)
	}
}

func parseFile(t *testing.T, positions *token.FileSet, path string) *ast.File {
	t.Helper()
	file, err := parser.ParseFile(positions, path, nil, parser.ParseComments)
	if err != nil {
		t.Fatal(err)
	}
	return file
}
