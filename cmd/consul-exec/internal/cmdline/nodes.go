package cmdline

import (
	"errors"
	"fmt"
	"slices"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/cmd/consul-exec/internal/nodeset"
	"github.com/consulexec/consulexec/cmd/consul-exec/internal/textfile"
)

// A Word is a word in a list of nodes that the program cannot judge without Consul's catalog.
type Word struct {
	Text   string
	Source string // the flag and, for a file, its name and the line
}

// addNodes applies -nodes.
func (p *parser) addNodes(value string) error {
	list, err := parseNodes(value, p.cfg.Nodes)
	if err != nil {
		return err
	}
	p.selectNodes(list, func(int) string { return "-nodes" })
	p.noteComment(list, "-nodes")
	return nil
}

// addNodesFile applies -nodes-file.
func (p *parser) addNodesFile(content string) error {
	list, err := parseNodes(textfile.Decode(content), p.cfg.Nodes)
	if err != nil {
		return err
	}
	flag := "-nodes-file=" + ShellQuote(p.fileName)
	p.selectNodes(list, func(line int) string { return fmt.Sprintf("%s: line %d", flag, line) })
	return nil
}

// selectNodes adds the names in list to those from earlier flags. source returns the [Word.Source] for
// a line of the list.
func (p *parser) selectNodes(list nodeset.List, source func(line int) string) {
	p.cfg.Nodes = append(p.cfg.Nodes, list.Names...)
	for i, name := range list.Names {
		if !nodeset.IsHostName(name) {
			p.cfg.OddNames = append(p.cfg.OddNames, Word{Text: name, Source: source(list.Lines[i])})
		}
	}
}

// excludeNodes applies -exclude. It adds the names in value to those from earlier -exclude flags. Odd
// names need no note, because the library refuses every unknown name in this list.
func (p *parser) excludeNodes(value string) error {
	list, err := parseNodes(value, p.cfg.Excluded)
	if err != nil {
		return err
	}

	p.cfg.SkipsNodes = true
	p.cfg.Excluded = append(p.cfg.Excluded, list.Names...)
	p.addOption(consulexec.WithoutNodes(list.Names...))
	p.noteComment(list, "-exclude")
	return nil
}

// noteComment adds to [Config.CommentWords]. It omits the names that the list contains anyway.
func (p *parser) noteComment(list nodeset.List, flag string) {
	if list.Comment == "" {
		return
	}

	listed := slices.Sorted(slices.Values(list.Names))
	for _, name := range nodeset.Mentions(list.Comment) {
		if _, isListed := slices.BinarySearch(listed, name); !isListed {
			p.cfg.CommentWords = append(p.cfg.CommentWords, Word{Text: name, Source: flag})
		}
	}
}

// parseNodes parses a list whose names will be added to earlier.
func parseNodes(text string, earlier []string) (nodeset.List, error) {
	list, err := nodeset.Parse(text, len(earlier))
	if err == nil && len(list.Names) == 0 {
		return nodeset.List{}, errors.New("names no node")
	}
	return list, err
}
