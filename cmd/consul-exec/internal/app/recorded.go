package app

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"path"
	"slices"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/cmd/consul-exec/internal/cmdline"
)

// isRecorded reports whether an earlier call of this run, or a call of the run to roll back, used
// pattern. Such a pattern must stay usable, because a rollback compares its text.
func (a *App) isRecorded(ctx context.Context, pattern cmdline.Pattern) (bool, error) {
	isSame := func(option consulexec.OptionValue) bool {
		return option.Name == pattern.OptionName() && slices.Equal(option.Values, []string{pattern.Text})
	}

	for _, id := range []string{a.Config.ID, a.Config.RollbackOf} {
		if id == "" {
			continue
		}
		options, err := a.recordedOptions(ctx, id)
		if err != nil {
			return false, fmt.Errorf("read the record of the ID %q: %w", id, err)
		}
		if slices.ContainsFunc(options, isSame) {
			return true, nil
		}
	}
	return false, nil
}

// recordedOptions returns the safeguards of all calls with an ID.
//
// [consulexec.RunStatus] has only those of the newest call, but each stage of a run may use another
// pattern. So this is the one place where the program reads a record itself. For the format, see "The
// record" in docs/internals/maintaining.md.
func (a *App) recordedOptions(ctx context.Context, id string) ([]consulexec.OptionValue, error) {
	ctx, cancel := context.WithTimeout(ctx, lookupTimeout)
	defer cancel()

	hash := sha256.Sum256([]byte(id))
	folder := path.Join(a.Config.Prefix, fmt.Sprintf("ids/%x/calls", hash[:16])) + "/"
	query := &api.QueryOptions{Datacenter: a.Config.Datacenter, RequireConsistent: true}
	pairs, _, err := a.Client.KV().List(folder, query.WithContext(ctx))
	if err != nil {
		return nil, err
	}

	var options []consulexec.OptionValue
	for _, pair := range pairs {
		var call struct{ Options []consulexec.OptionValue }
		if pair != nil && json.Unmarshal(pair.Value, &call) == nil { // the run reports a damaged key
			options = append(options, call.Options...)
		}
	}
	return options, nil
}
