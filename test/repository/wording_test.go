package repository

import (
	"go/ast"
	"regexp"
	"testing"
)

// A message that had an option in its own text would show that to the users of the program.
func TestMessagesNameOptionsThroughTheirStyle(t *testing.T) {
	mentionsOption := regexp.MustCompile(`\bWith(out)?[A-Z]`)
	isOnlyAName := regexp.MustCompile(`^"\w+"$`)

	// This has the wording for Go code.
	const exempt = "internal/optionname/style.go"

	for _, file := range shippedFiles(t) {
		isLibrary := file.dir == "." || isWithin(file.dir, "internal")
		if !isLibrary || file.path == exempt {
			continue
		}

		for node := range ast.Preorder(file.syntax) {
			literal, ok := node.(*ast.BasicLit)
			if ok && mentionsOption.MatchString(literal.Value) && !isOnlyAName.MatchString(literal.Value) {
				t.Errorf("%s has the text %s, want it to use an optionname.Style", file.path, literal.Value)
			}
		}
	}
}

// The checks of combinations and the safeguards know options only by such names, so a wrong one would turn
// a check off.
func TestNamesOfOptionsExist(t *testing.T) {
	isNameOfOption := regexp.MustCompile(`^"With(out)?[A-Z]\w*"$`)
	files := shippedFiles(t)

	exists := make(map[string]bool)
	for _, file := range files {
		for _, declaration := range file.syntax.Decls {
			if function, ok := declaration.(*ast.FuncDecl); ok && file.dir == "." {
				exists[`"`+function.Name.Name+`"`] = true
			}
		}
	}

	for _, file := range files {
		for node := range ast.Preorder(file.syntax) {
			literal, ok := node.(*ast.BasicLit)
			if ok && isNameOfOption.MatchString(literal.Value) && !exists[literal.Value] {
				t.Errorf("%s has the name %s, want that of an option", file.path, literal.Value)
			}
		}
	}
}
