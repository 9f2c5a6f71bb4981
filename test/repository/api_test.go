package repository

import (
	"flag"
	"go/ast"
	"go/doc"
	"go/parser"
	"go/printer"
	"go/token"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/consulexec/consulexec/internal/testsupport/testutil"
)

// apiFile lists the declarations that other programs compile against.
const apiFile = "api.txt"

// publicDirs has the packages of that file.
var publicDirs = []string{".", "exectest"}

var update = flag.Bool("update", false, "write the public declarations to "+apiFile)

func TestAPIMatchesListing(t *testing.T) {
	got := ""
	for _, dir := range publicDirs {
		got += listAPI(t, dir)
	}

	if *update {
		path := filepath.Join(testutil.RepositoryRoot, apiFile)
		if err := os.WriteFile(path, []byte(got), 0o600); err != nil {
			t.Fatal(err)
		}
	}

	want := testutil.ReadDoc(t, apiFile)
	if got == want {
		return
	}

	t.Errorf("The public declarations differ from %s. "+
		"If that is intended, run go test ./test/repository -update and commit the file.", apiFile)
	for _, line := range linesOnlyIn(want, got) {
		t.Log("removed:", line)
	}
	for _, line := range linesOnlyIn(got, want) {
		t.Log("added:  ", line)
	}
}

// The documentation of an alias shows neither its fields nor its methods.
func TestPublicTypesAreNotAliases(t *testing.T) {
	for _, typ := range parsePackage(t, ".").Types {
		spec := typ.Decl.Specs[0].(*ast.TypeSpec)
		if spec.Assign.IsValid() {
			t.Errorf("%s is an alias, want a type that the root declares", typ.Name)
		}
	}
}

func TestAPIHasNoInternalType(t *testing.T) {
	names := strings.Join(slices.Concat(internalPackages...), "|")
	usesInternal := regexp.MustCompile(`.*\b(` + names + `)\.[A-Z].*`)

	for _, line := range usesInternal.FindAllString(testutil.ReadDoc(t, apiFile), -1) {
		t.Errorf("%s has %q, want no name of an internal package", apiFile, line)
	}
}

func TestOnlyListedPackagesCanBeImported(t *testing.T) {
	for _, file := range sourceFiles(t) {
		isInternal := slices.Contains(strings.Split(file.dir, "/"), "internal")
		isImportable := !isInternal && file.syntax.Name.Name != "main"
		if isImportable && len(file.syntax.Decls) > 0 && !slices.Contains(publicDirs, file.dir) {
			t.Errorf("anybody can import %s, want it below a directory named internal", file.path)
		}
	}
}

// linesOnlyIn returns the lines of text that other does not have.
func linesOnlyIn(text, other string) []string {
	otherLines := strings.Split(other, "\n")
	return slices.DeleteFunc(strings.Split(text, "\n"), func(line string) bool {
		return slices.Contains(otherLines, line)
	})
}

// listAPI returns the exported declarations of the package in dir, as apiFile has them.
func listAPI(t *testing.T, dir string) string {
	t.Helper()
	pkg := parsePackage(t, dir)

	var listing strings.Builder
	listing.WriteString("package " + pkg.Name + "\n")

	format := printer.Config{Mode: printer.UseSpaces | printer.TabIndent, Tabwidth: 8}
	for _, decl := range exportedDeclarations(pkg) {
		stripDetails(decl)

		// An empty file set makes the printer ignore the layout of the source.
		if err := format.Fprint(&listing, token.NewFileSet(), decl); err != nil {
			t.Fatal(err)
		}
		listing.WriteString("\n")
	}
	return listing.String()
}

// parsePackage returns the documentation of the package in dir, without its tests.
func parsePackage(t *testing.T, dir string) *doc.Package {
	t.Helper()

	paths, err := filepath.Glob(filepath.Join(testutil.RepositoryRoot, dir, "*.go"))
	if err != nil {
		t.Fatal(err)
	}

	fileSet := token.NewFileSet()
	var files []*ast.File
	for _, path := range paths {
		if strings.HasSuffix(path, "_test.go") {
			continue
		}
		file, err := parser.ParseFile(fileSet, path, nil, parser.ParseComments)
		if err != nil {
			t.Fatal(err)
		}
		files = append(files, file)
	}

	pkg, err := doc.NewFromFiles(fileSet, files, dir)
	if err != nil {
		t.Fatal(err)
	}
	return pkg
}

// exportedDeclarations returns a package's types, then its constants and variables, and
// then its functions and methods.
func exportedDeclarations(pkg *doc.Package) []ast.Decl {
	var decls []ast.Decl
	values := slices.Concat(pkg.Consts, pkg.Vars)
	funcs := pkg.Funcs
	for _, typ := range pkg.Types {
		decls = append(decls, typ.Decl)
		values = slices.Concat(values, typ.Consts, typ.Vars)
		funcs = slices.Concat(funcs, typ.Funcs, typ.Methods)
	}

	for _, value := range values {
		decls = append(decls, value.Decl)
	}
	for _, fn := range funcs {
		decls = append(decls, fn.Decl)
	}
	return decls
}

// stripDetails removes from a declaration what other programs do not depend on: comments,
// the initial values of variables, and the remark that a struct has unexported fields.
func stripDetails(decl ast.Decl) {
	general, isGeneral := decl.(*ast.GenDecl)
	isVariable := isGeneral && general.Tok == token.VAR

	ast.Inspect(decl, func(node ast.Node) bool {
		switch node := node.(type) {
		case *ast.ValueSpec:
			node.Doc = nil
			node.Comment = nil
			if isVariable {
				node.Values = nil
			}
		case *ast.Field:
			node.Doc = nil
			node.Comment = nil
		case *ast.StructType:
			node.Incomplete = false
		}
		return true
	})
}
