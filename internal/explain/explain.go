// Package explain builds the messages that describe what happened to nodes and to runs. It does no
// I/O, and no decision depends on its texts. An error message says what happened, and suggests at
// most one next step, which must be safe.
//
//   - node.go describes what went wrong on one node: its reasons, or a failing health check.
//   - summary.go summarizes the nodes for the error of a run, as in "2 of 8 nodes failed".
//   - run.go describes the problems of a run as a whole, such as a limit that halted it.
//   - health.go contains the warnings about health checks and about nodes that a call leaves out.
//   - floor.go describes a halt at a floor, the minimum number of healthy nodes. pools.go does so for
//     the nodes of a tag, and holds.go for a run that watches all services.
//   - filter.go contains the messages about nodes for which a filter has no answer.
//   - safeguards.go explains why a call is refused if it omits a safeguard, such as a selector or a
//     limit, that an earlier call used.
//   - takeover.go contains the messages about the earlier runs of a deploy group.
//
// The root package builds its public errors from these texts. Its result.go prefixes a node's text
// with the node's state or exit status.
//
// Other errors are worded where they arise: an invalid option in the root package or in settings, a
// failed request in consul, an empty selection in targets, and an unusable ID in recordstore and
// recordsync.
package explain

import (
	"fmt"
	"regexp"
	"strconv"
	"strings"

	"github.com/consulexec/consulexec/internal/nodes"
	"github.com/consulexec/consulexec/internal/typo"
)

// These limits keep the error of a run short enough for one line of a log, even if thousands of
// nodes failed. The Result contains the full information.
const (
	MaxListedNodes = 10  // nodes in one list
	MaxListBytes   = 500 // bytes for all nodes
	MaxNodeBytes   = 150 // bytes for one node, or its share of the list's bytes if that is larger
)

// unprintable matches control characters, and Unicode's line and paragraph separators.
var unprintable = regexp.MustCompile(`[\p{Cc}\p{Zl}\p{Zp}]`)

// Printable escapes any character in text that could begin a new line or control a terminal. This
// is necessary because errors quote untrusted text from nodes and servers.
func Printable(text string) string {
	text = strings.ToValidUTF8(text, "\ufffd")
	return unprintable.ReplaceAllStringFunc(text, func(char string) string {
		return strings.Trim(strconv.Quote(char), `"`)
	})
}

// WithDetail returns "text: detail", or just text if detail is empty.
func WithDetail(text, detail string) string {
	if detail == "" {
		return text
	}
	return text + ": " + detail
}

// WithSimilarName appends a suggestion such as "did you mean web-1?" to problem, if name looks like
// a typo of one of the known names. Otherwise it returns problem unchanged.
func WithSimilarName(problem, name string, known []string) string {
	similar := typo.NewDictionary(known).Closest(name)
	if similar == "" {
		return problem
	}
	return problem + ": did you mean " + similar + "?"
}

// listed returns the result of describe for each item.
func listed[T any](items []T, describe func(T) string) []string {
	var texts []string
	for _, item := range items {
		texts = append(texts, describe(item))
	}
	return texts
}

// JoinWithin joins texts about nodes with semicolons. It includes the first text, and as many more
// as fit into about maxBytes, up to MaxListedNodes in all. It then says how many it omitted. Long
// texts are shortened.
func JoinWithin(texts []string, maxBytes int) string {
	return join(texts, "; ", maxBytes)
}

// JoinNames is like JoinWithin, but makes a short, comma-separated list of node names for use in
// the middle of a sentence.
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

// shorten truncates a text about a node to about maxBytes. If the text ends with details in
// parentheses, shorten keeps the closing parenthesis.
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

// Reword returns an error that wraps err, and whose message is Printable(text).
func Reword(text string, err error) error {
	return &rewordedError{text: Printable(text), err: err}
}

type rewordedError struct {
	text string
	err  error
}

func (e *rewordedError) Error() string { return e.text }
func (e *rewordedError) Unwrap() error { return e.err }
