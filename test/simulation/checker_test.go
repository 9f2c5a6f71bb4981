package simulation

import (
	"fmt"
	"os"
	"path"
	"reflect"
	"regexp"
	"runtime"
	"strings"
	"sync"
	"testing"
)

// A promise checks one sentence of the documentation against a history.
type promise func(*checker, *history)

// name returns the name of the promise's function.
func (p promise) name() string {
	qualified := runtime.FuncForPC(reflect.ValueOf(p).Pointer()).Name()
	return strings.TrimPrefix(path.Ext(qualified), ".")
}

// A checker reports what one promise finds in one history.
type checker struct {
	t          *testing.T
	name       string // of the promise
	sentence   string
	source     string // the file that has the sentence
	hasApplied bool
}

// promises states the sentence that is checked. It must be a quotation from the documentation.
func (c *checker) promises(sentence string) {
	c.sentence = sentence
	c.source = c.sourceOf(sentence)
}

// except returns whether an exception applies. sentence must be the quotation that grants it.
func (c *checker) except(applies bool, sentence string) bool {
	c.sourceOf(sentence)
	return applies
}

// require fails the trial unless the promise holds. The message says what has happened instead.
func (c *checker) require(holds bool, format string, args ...any) {
	c.t.Helper()
	c.hasApplied = true
	if !holds {
		c.t.Errorf("%s: %s\n%s says: %q", c.name, fmt.Sprintf(format, args...), c.source, c.sentence)
	}
}

// documentation has the files that promises may quote.
var documentation = []string{
	"docs/reliability.md", "docs/ids-and-rollouts.md",
	"options.go", "exec.go", "callbacks.go", "events.go", "result.go", "session.go", "status.go",
}

// readDocumentation returns the plain text of each of those files.
var readDocumentation = sync.OnceValue(func() map[string]string {
	texts := make(map[string]string)
	for _, file := range documentation {
		text, err := os.ReadFile("../../" + file)
		if err != nil {
			panic(err)
		}
		texts[file] = plainText(string(text))
	}
	return texts
})

// sources caches the answers of sourceOf, by quotation.
var sources sync.Map

// sourceOf returns the file that has a quotation. If none has, it fails the first trial that asks.
func (c *checker) sourceOf(quotation string) string {
	if file, isKnown := sources.Load(quotation); isKnown {
		return file.(string)
	}

	for _, file := range documentation {
		if strings.Contains(readDocumentation()[file], plainText(quotation)) {
			sources.Store(quotation, file)
			return file
		}
	}

	c.t.Errorf("%s quotes %q, but none of %q has these words", c.name, quotation, documentation)
	sources.Store(quotation, "no page")
	return "no page"
}

// markup matches the targets of links, and the other syntax of Markdown and of doc comments.
var markup = regexp.MustCompile("\\]\\([^)]*\\)|[][*`|]|//")

// plainText returns a text without markup and line breaks.
func plainText(text string) string {
	return strings.Join(strings.Fields(markup.ReplaceAllString(text, "")), " ")
}
