// Package explain has the words for what has happened to nodes and to runs. It does no I/O, and no
// decision depends on its texts. An error says what has happened, and at most one next step, a safe one.
//
//   - node.go words what went wrong on one node: its reasons, or a failing health check.
//   - summary.go sums up the nodes for the error of a run, as in "2 of 8 nodes failed".
//   - run.go words the problems of a run as a whole, such as a limit that has halted it.
//   - health.go has the warnings about checks, and the halt at the floor.
//   - safeguards.go says why the record of an ID refuses a call that leaves out a safeguard.
//
// The root makes public errors of these texts. Its result.go puts a node's state or exit status in front.
//
// Other errors get their words where they arise: an invalid option in the root or in package settings, a
// failed request in consul, an empty selection in targets, and an unusable ID in recordstore and recordsync.
package explain

import (
	"fmt"
	"regexp"
	"strconv"
	"strings"

	"github.com/consulexec/consulexec/internal/nodes"
	"github.com/consulexec/consulexec/internal/typo"
)

// These limits keep the error of a run short enough for a line of a log, even if
// thousands of nodes have failed. The Result has the rest.
const (
	MaxListedNodes = 10  // nodes in one list
	MaxListBytes   = 500 // bytes for all nodes
	MaxNodeBytes   = 150 // bytes for one node, unless there are so few that more fit
)

// unprintable matches control characters, and the separators of lines and paragraphs.
var unprintable = regexp.MustCompile(`[\p{Cc}\p{Zl}\p{Zp}]`)

// Printable escapes whatever could begin a new line or control a terminal. Errors quote
// text from nodes and servers, which cannot be trusted.
func Printable(text string) string {
	text = strings.ToValidUTF8(text, "\ufffd")
	return unprintable.ReplaceAllStringFunc(text, func(char string) string {
		return strings.Trim(strconv.Quote(char), `"`)
	})
}

// WithDetail appends a detail to a text, unless it is empty.
func WithDetail(text, detail string) string {
	if detail == "" {
		return text
	}
	return text + ": " + detail
}

// WithSimilarName appends to the problem with a name which of the known names may have been meant.
func WithSimilarName(problem, name string, known []string) string {
	similar := typo.NewDictionary(known).Closest(name)
	if similar == "" {
		return problem
	}
	return problem + ": did you mean " + similar + "?"
}

// listed returns a text for each item.
func listed[T any](items []T, describe func(T) string) []string {
	var texts []string
	for _, item := range items {
		texts = append(texts, describe(item))
	}
	return texts
}

// JoinWithin joins texts about nodes. It lists the first one, and as many others as fit
// into about maxBytes, and then says how many it has omitted.
func JoinWithin(texts []string, maxBytes int) string {
	return join(texts, "; ", maxBytes)
}

// JoinNames is like JoinWithin, for a few names of nodes in the middle of a sentence.
func JoinNames(names []string) string {
	return join(names, ", ", MaxNodeBytes)
}

func join(texts []string, separator string, maxBytes int) string {
	var list strings.Builder
	for i, text := range texts {
		text = shorten(text, max(MaxNodeBytes, maxBytes/len(texts)))
		if i == 0 {
			list.WriteString(text)
			continue
		}

		if i == MaxListedNodes || list.Len()+len(text) > maxBytes {
			fmt.Fprintf(&list, "%sand %d more", separator, len(texts)-i)
			break
		}
		list.WriteString(separator + text)
	}
	return list.String()
}

// shorten returns about maxBytes of a text about a node. If that ends with details, it keeps their
// closing parenthesis.
func shorten(text string, maxBytes int) string {
	if len(text) <= maxBytes {
		return text
	}

	short := nodes.Truncate(text, maxBytes) + "…"
	if strings.HasSuffix(text, ")") && strings.Contains(short, "(") {
		short += ")"
	}
	return short
}

// Reword returns an error with a printable form of text, in which errors.Is and errors.As find err.
func Reword(text string, err error) error {
	return &rewordedError{text: Printable(text), err: err}
}

type rewordedError struct {
	text string
	err  error
}

func (e *rewordedError) Error() string { return e.text }
func (e *rewordedError) Unwrap() error { return e.err }
