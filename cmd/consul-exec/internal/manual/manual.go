// Package manual generates the program's documentation: the text of -h, docs/cli.md and the man
// page. The descriptions of the flags come from [cmdline.Groups], and the rest of the manual from
// manual.md.tmpl. After changing either, regenerate the files in docs:
//
//	go -C cmd/consul-exec test ./internal/manual -update
package manual

import (
	_ "embed" // for the prose
	"fmt"
	"regexp"
	"strings"

	"github.com/consulexec/consulexec/cmd/consul-exec/internal/cmdline"
)

// prose is the manual without the descriptions of the flags. So that [ManPage] can convert it, its
// Markdown is limited to headings, paragraphs, "- " lists, code blocks, `code`, and links to pages in
// docs. A link must be on one line.
//
//go:embed manual.md.tmpl
var prose string

const helpHeader = `Usage: consul-exec [flags] command
       consul-exec [flags] - [arguments] <script
       consul-exec [flags] -status=ID | -follow=ID | -output-of=ID | -list-runs
       consul-exec [flags] -stop=ID
       consul-exec help | version | completion bash|zsh|fish

Without a flag that selects nodes, the command runs on ALL nodes.

Examples:
  consul-exec -nodes='web-[1-3]' uptime
  consul-exec -service-name=web -format=group 'uname -r'      # merge the output
  consul-exec -nodes=web-1 -live -kill-on-cancel 'tail -F /var/log/app.log'
  consul-exec -nodes=db-1 -format=raw 'pg_dump app' >app.sql  # as with ssh
  consul-exec -id=deploy-57 -service-name=web -batches=1,25% \
    -min-healthy-time=30s - v2 <deploy.sh                     # a rolling deploy
  consul-exec -demo=failures echo hello                       # needs no Consul
`

const helpFooter = `
Exit status (with -format=raw, that of the command, or 255 if it has none):
  0  the command succeeded on every node
  1  the run failed: a bad flag, no Consul, no permission or no matching node
  2  the command failed on a node or left it unhealthy; with -batches or
     -max-failures, also if a node was lost
  3  no node has failed, but one is down, lost, skipped or did not answer, or
     output is missing
  4  with -status: the run is still in progress

The full manual is docs/cli.md in the source, or the man page consul-exec(1).
`

// Help returns the text of -h.
func Help() string {
	var text strings.Builder
	text.WriteString(helpHeader)
	for _, group := range cmdline.Groups {
		if group.IsBrief {
			fmt.Fprintf(&text, "\n%s: %s\n", group.Title, flagNames(group))
			continue
		}

		fmt.Fprintf(&text, "\n%s:\n", group.Title)
		for _, flag := range group.Flags {
			fmt.Fprintf(&text, "  %-22s %s\n", usage(flag), flag.Summary)
		}
	}
	text.WriteString(helpFooter)
	return text.String()
}

// Markdown returns the content of docs/cli.md.
func Markdown() string {
	var flags strings.Builder
	for _, group := range cmdline.Groups {
		fmt.Fprintf(&flags, "\n### %s\n\n", group.Title)
		for _, flag := range group.Flags {
			description := strings.ToUpper(flag.Summary[:1]) + flag.Summary[1:] + ". " + flag.Details
			fmt.Fprintf(&flags, "- `%s`: %s\n", usage(flag), strings.TrimSpace(description))
		}
	}

	const header = "<!-- Generated from cmd/consul-exec/internal/manual. Do not edit. -->\n# consul-exec\n\n"
	return header + strings.Replace(prose, "\n{{flags}}\n", flags.String(), 1)
}

// flagNames returns the names of the group's flags, separated by commas.
func flagNames(group cmdline.Group) string {
	var names []string
	for _, flag := range group.Flags {
		names = append(names, "-"+flag.Name)
	}
	return strings.Join(names, ", ")
}

func usage(f cmdline.Flag) string {
	return strings.TrimSpace("-" + f.Name + " " + f.Value)
}

const manHeader = `.\" Generated from cmd/consul-exec/internal/manual. Do not edit.
.TH CONSUL-EXEC 1 "" consulexec "User Commands"
.nh
.ad l
.SH NAME
consul\-exec \- run a command on the nodes of a Consul cluster
`

// ManPage returns the manual in the roff format of man.
func ManPage() string {
	_, body, _ := strings.Cut(Markdown(), "\n\n")

	var page strings.Builder
	page.WriteString(manHeader)
	for i, part := range strings.Split(body, "```\n") {
		if isCode := i%2 == 1; isCode {
			page.WriteString(".RS 2\n.nf\n" + escapeRoff(part) + ".fi\n.RE\n")
			continue
		}
		for line := range strings.Lines(part) {
			page.WriteString(roffLine(line))
		}
	}

	// Headings (.SH, .SS) and list items (.TP) already begin a paragraph, so remove the redundant
	// .PP before them, and after headings.
	text := strings.ReplaceAll(page.String(), ".PP\n.S", ".S")
	text = strings.ReplaceAll(text, ".PP\n.TP", ".TP")
	return headingParagraphPattern.ReplaceAllString(text, "$1")
}

var (
	codePattern             = regexp.MustCompile("`([^`]*)`")
	itemPattern             = regexp.MustCompile("^- (`[^`]*`): ")
	linkPattern             = regexp.MustCompile(`\[([^\]]+)\]\(([\w-]+\.md)[^)]*\)`)
	leadingDotPattern       = regexp.MustCompile(`(?m)^\.`)
	headingParagraphPattern = regexp.MustCompile(`(?m)^(\.S[HS] .*\n)\.PP\n`)

	// roffReplacer escapes the characters that roff would interpret or replace with typographic
	// ones, which shells do not accept.
	roffReplacer = strings.NewReplacer(`\`, `\e`, "-", `\-`, "'", `\(aq`, "^", `\(ha`, "~", `\(ti`)
)

// roffLine translates one line of Markdown outside a code block.
func roffLine(line string) string {
	if title, found := strings.CutPrefix(line, "## "); found {
		return ".SH " + strings.ToUpper(title)
	}
	if title, found := strings.CutPrefix(line, "### "); found {
		return ".SS " + title
	}
	if item := itemPattern.FindStringSubmatch(line); item != nil {
		return ".TP\n" + roffText(item[1]) + "\n" + roffText(line[len(item[0]):])
	}
	if line == "\n" {
		return ".PP\n"
	}
	return roffText(strings.TrimLeft(line, " "))
}

func roffText(markdown string) string {
	markdown = linkPattern.ReplaceAllString(markdown, "$1 (docs/$2)")
	return codePattern.ReplaceAllString(escapeRoff(markdown), `\fB$1\fR`)
}

func escapeRoff(text string) string {
	return leadingDotPattern.ReplaceAllString(roffReplacer.Replace(text), `\&.`)
}
