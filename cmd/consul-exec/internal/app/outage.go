package app

import (
	"errors"
	"time"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/cmd/consul-exec/internal/cmdline"
	"github.com/consulexec/consulexec/cmd/consul-exec/internal/format"
)

// failToSelect is like fail, but for an error from a check of the selection. If Consul is unavailable,
// it also writes -failed-file and the JSON summary, as the run would have, because retry loops read them.
func (a *App) failToSelect(err error) int {
	cfg := a.Config
	status := a.fail(err)
	if cfg.List || cfg.DryRun || !errors.Is(err, consulexec.ErrUnavailable) {
		return status
	}

	now := time.Now()
	result := &consulexec.Result{ID: cfg.ID, Retryable: cfg.ID != "", Started: now, Ended: now}
	problems := []error{err}

	if cfg.FailedFile != "" {
		if fileErr := writeFailedFile(cfg, result, nil, nil, status); fileErr != nil {
			a.Screen.Log(fileErr.Error())
			err = errors.Join(err, fileErr)
		}
	}
	if cfg.Format == cmdline.FormatJSON {
		format.PrintJSONSummary(a.Screen, result, err, problems, status)
	}
	return status
}
