package testutil

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// RepositoryRoot is the repository's root directory, relative to a package in test/.
const RepositoryRoot = "../.."

// A CodeBlock is a fenced block of code in a Markdown file.
type CodeBlock struct {
	Language string // such as "go" or "sh"; empty if the block names none
	Text     string // if the block is indented, as in a list, that indentation is removed
}

// codeBlockPattern matches a fenced block of code. Its groups capture the block's indentation,
// language and text.
var codeBlockPattern = regexp.MustCompile("(?ms)^( *)```(\\w*)\n(.*?)^ *```$")

// ReadDoc returns the content of a file. path is relative to the repository's root, such
// as "docs/everyday.md".
func ReadDoc(t *testing.T, path string) string {
	t.Helper()

	content, err := os.ReadFile(filepath.Join(RepositoryRoot, path))
	if err != nil {
		t.Fatal(err)
	}
	return string(content)
}

// CodeBlocks returns the blocks of code in a Markdown text.
func CodeBlocks(markdown string) []CodeBlock {
	var blocks []CodeBlock
	for _, match := range codeBlockPattern.FindAllStringSubmatch(markdown, -1) {
		indentation := match[1]

		var text strings.Builder
		for line := range strings.Lines(match[3]) {
			text.WriteString(strings.TrimPrefix(line, indentation))
		}
		blocks = append(blocks, CodeBlock{Language: match[2], Text: text.String()})
	}
	return blocks
}

// WithoutCodeBlocks returns a Markdown text with its fenced blocks of code removed.
func WithoutCodeBlocks(markdown string) string {
	return codeBlockPattern.ReplaceAllString(markdown, "")
}

// DocBlock returns the text of the first block of code that contains substring, in the Markdown file at
// path. It fails the test if there is no such block. path is relative to the repository's root.
func DocBlock(t *testing.T, path, substring string) string {
	t.Helper()

	for _, block := range CodeBlocks(ReadDoc(t, path)) {
		if strings.Contains(block.Text, substring) {
			return block.Text
		}
	}
	t.Fatalf("%s has no block of code that contains %q", path, substring)
	return ""
}

// WriteDeployFile returns shell commands that create a copy of a file from examples/deploy, such as
// "deploy.sh", in the working directory. The commands contain the file's text, so a test can
// replace the paths and durations in it.
func WriteDeployFile(t *testing.T, name string) string {
	t.Helper()
	return "cat >" + name + " <<'EOF'\n" + ReadDoc(t, "examples/deploy/"+name) + "EOF\n"
}

// DocTable returns the rows of the first table after a heading, such as "## Terms", in the Markdown
// file at path. Each row maps the titles of the columns to its cells. DocTable fails the test if it
// finds no table with at least one row. path is relative to the repository's root.
func DocTable(t *testing.T, path, heading string) []map[string]string {
	t.Helper()

	_, section, _ := strings.Cut(ReadDoc(t, path), "\n"+heading+"\n")
	table := tablePattern.FindStringSubmatch(section)
	if table == nil {
		t.Fatalf("%s has no table after the heading %q", path, heading)
	}
	titles := tableCells(table[1])

	var rows []map[string]string
	for line := range strings.Lines(table[2]) {
		cells := tableCells(line)
		if len(cells) != len(titles) {
			t.Fatalf("%s has a row with %d cells, want %d: %s", path, len(cells), len(titles), line)
		}

		row := make(map[string]string)
		for i, title := range titles {
			row[title] = cells[i]
		}
		rows = append(rows, row)
	}
	return rows
}

// tablePattern matches a Markdown table. Its groups capture the header line and the lines of the rows.
var tablePattern = regexp.MustCompile(`(?m)^(\|.*)\n\|[-|]+\n((?:\|.*\n)+)`)

// tableCells returns the cells in one line of a table.
func tableCells(line string) []string {
	var cells []string
	for cell := range strings.SplitSeq(strings.Trim(line, "|\n"), "|") {
		cells = append(cells, strings.TrimSpace(cell))
	}
	return cells
}
