package repository

import (
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/consulexec/consulexec/internal/testsupport/testutil"
)

func TestCIRunsTheCommandsOfTheREADME(t *testing.T) {
	script := testutil.ReadDoc(t, ".ci/run")

	for line := range strings.Lines(testutil.DocBlock(t, "README.md", "go test ./...")) {
		command := strings.TrimSpace(line)
		if !strings.HasPrefix(command, "#") && !strings.Contains(script, command) {
			t.Errorf(".ci/run lacks the README's command %q", command)
		}
	}
}

// A part that is missing from one of these lists would be left out, and CI would still pass.
func TestEachPartOfCIRunsLocallyAndOnGitHub(t *testing.T) {
	parts := wordsIn(t, ".ci/run", `(?m)^parts=\((.*)\)$`)

	jobs := wordsIn(t, ".github/workflows/ci.yml", `part: \[(.*)\]`)
	if !slices.Equal(jobs, parts) {
		t.Errorf("the workflow has the jobs %q, want the parts of .ci/run, %q", jobs, parts)
	}

	started := wordsIn(t, ".ci/run", `(?m)^\t(?:start|one_by_one) ([a-z ]+)`)
	if !slices.Equal(started, parts) {
		t.Errorf("without arguments, .ci/run starts %q, want %q", started, parts)
	}
}

// wordsIn returns the sorted words in the first group of all matches of a pattern in a file.
func wordsIn(t *testing.T, path, pattern string) []string {
	t.Helper()

	var words []string
	for _, match := range regexp.MustCompile(pattern).FindAllStringSubmatch(testutil.ReadDoc(t, path), -1) {
		words = append(words, strings.Fields(strings.ReplaceAll(match[1], ",", " "))...)
	}
	if len(words) == 0 {
		t.Fatalf("%s has no match of %s", path, pattern)
	}
	slices.Sort(words)
	return words
}
