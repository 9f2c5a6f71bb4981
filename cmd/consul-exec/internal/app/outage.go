package app

import (
	"context"
	"encoding/json"
	"errors"
	"time"

	"github.com/consulexec/consulexec"
)

// failToSelect is like fail, but for an error from a check of the selection. If Consul is unavailable,
// it reports what the run itself would have, because retry loops read the JSON summary and -failed-file.
func (a *App) failToSelect(ctx context.Context, exec *consulexec.Exec, err error) int {
	if a.Config.List || a.Config.DryRun || !errors.Is(err, consulexec.ErrUnavailable) {
		return a.fail(err)
	}
	return a.report(ctx, exec, func(func(consulexec.Event)) *consulexec.Result {
		return outageResult(a.Config.ID, err)
	})
}

// outageResult returns the result of a call that could not start because of err.
func outageResult(id string, err error) *consulexec.Result {
	// Only decoding can give a Result an error. An Event encodes its error under the same keys.
	event := consulexec.Event{Err: &consulexec.RunError{Problems: []error{err}}}
	encoded, _ := json.Marshal(event) // none of these steps can fail
	object := map[string]any{"nodes": []any{}}
	_ = json.Unmarshal(encoded, &object)
	encoded, _ = json.Marshal(object)

	result := new(consulexec.Result)
	_ = json.Unmarshal(encoded, result)
	result.ID = id
	result.Retryable = id != ""
	result.Started = time.Now()
	result.Ended = result.Started
	return result
}
