package app

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/cmd/consul-exec/internal/cmdline"
	"github.com/consulexec/consulexec/cmd/consul-exec/internal/textfile"
)

// checkNodeLists refuses a list of nodes that most likely does not mean what its author meant:
//
//   - In "; web-2" or "web-[1-2] ! web-2", the author meant to leave web-2 out. A word that cannot be a
//     host name is therefore accepted only if a node really has that name.
//   - In "web-1 # broken,web-2", which is a file whose lines were joined, the comment hides web-2.
func (a *App) checkNodeLists(ctx context.Context) error {
	cfg := a.Config
	if len(cfg.OddNames)+len(cfg.CommentWords) == 0 {
		return nil
	}

	known, err := a.knownNodes(ctx)
	if err != nil {
		return err
	}

	isKnown := make(map[string]bool)
	for _, name := range known {
		isKnown[name] = true
	}
	for _, word := range cfg.OddNames {
		if !isKnown[word.Text] {
			return oddNameError(word)
		}
	}

	isNode := make(map[string]bool) // by the name in lower case
	for _, name := range slices.Concat(known, cfg.Nodes) {
		isNode[strings.ToLower(name)] = true
	}
	for _, word := range cfg.CommentWords {
		if isNode[strings.ToLower(word.Text)] {
			return fmt.Errorf("%s: the comment after # hides the node %q: write the list without comments; "+
				`for a file, write %[1]s="$(sed 's/#.*//' FILE)"`,
				word.Source, word.Text)
		}
	}
	return nil
}

func oddNameError(word cmdline.Word) error {
	advice := "begin a comment with a space and #, and leave nodes out with -exclude"
	if strings.Contains(word.Text, "*") {
		advice += "; -nodes has no wildcards: -node takes a regular expression"
	}
	return fmt.Errorf("%s: %q is neither a host name nor a known node: %s",
		word.Source, textfile.Shorten(word.Text), advice)
}

// knownNodes returns the nodes in the catalog, and those that started the command of a run that the
// command line refers to. It omits whatever the token may not read.
func (a *App) knownNodes(ctx context.Context) ([]string, error) {
	names, err := a.lookUp(ctx)
	if err != nil {
		return nil, err
	}

	cfg := a.Config
	for _, id := range []string{cfg.ID, cfg.RollbackOf, cfg.StopID, cfg.ViewedID} {
		started, err := a.startedBy(ctx, id)
		if err != nil {
			return nil, err
		}
		names = append(names, started...)
	}
	return names, nil
}

// lookUp is like findInCatalog, for the checks before a run. See onlyIfTransient.
func (a *App) lookUp(ctx context.Context, selectors ...consulexec.Option) ([]string, error) {
	names, err := a.findInCatalog(ctx, selectors...)
	return names, onlyIfTransient(ctx, err)
}

// findInCatalog returns the nodes that selectors find in the catalog, whether alive or down.
func (a *App) findInCatalog(ctx context.Context, selectors ...consulexec.Option) ([]string, error) {
	exec, err := consulexec.New("true", append(a.connection(), selectors...)...)
	if err != nil {
		return nil, err
	}
	plan, err := selection(ctx, exec)
	if err != nil {
		return nil, err
	}
	return selectedNodes(plan), nil
}

// startedBy returns the nodes that started the command of the run with the given ID, which may be empty.
func (a *App) startedBy(ctx context.Context, id string) ([]string, error) {
	if id == "" {
		return nil, nil
	}

	status, err := a.readStatus(ctx, id)
	if err != nil {
		return nil, onlyIfTransient(ctx, err)
	}
	return startedNodes(status.Nodes), nil
}

// onlyIfTransient returns the error of a lookup if it is an outage or an interruption, and otherwise
// nil. An outage must not let a check pass, because it may be over when the run begins. Any other error
// either means that there is no such node or record, or is one that the run reports better.
func onlyIfTransient(ctx context.Context, err error) error {
	if ctx.Err() != nil || errors.Is(err, consulexec.ErrUnavailable) {
		return err
	}
	return nil
}
