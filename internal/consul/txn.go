package consul

import (
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"slices"
	"strings"

	"github.com/hashicorp/consul/api"
)

// MaxTxnOps is how many operations every version of Consul accepts in a transaction.
// Consul 1.14.0 raised the limit to 128 (maxTxnOps in its agent/txn_endpoint.go).
const MaxTxnOps = 64

// TxnErrors maps the index of each failed operation of a transaction to the reason for the failure.
type TxnErrors map[int]string

// Apply applies a transaction that reads nothing, and retries it as [Client.Do] does. It reports
// failures in the same way as [Client.Transact].
func (c *Client) Apply(ctx context.Context, op Operation, ops ...*api.KVTxnOp) (TxnErrors, error) {
	var txnErrors TxnErrors
	err := c.Do(ctx, op, func(ctx context.Context) (err error) {
		_, txnErrors, err = c.Transact(ctx, ops)
		return err
	})
	return txnErrors, err
}

// Transact makes one attempt to apply ops atomically, and returns their results. If Consul rolls
// the transaction back, Transact returns TxnErrors and a nil error. The exception is a rollback
// because the token lacks a permission, which Transact returns as an error.
func (c *Client) Transact(
	ctx context.Context,
	ops []*api.KVTxnOp,
) (api.TxnResults, TxnErrors, error) {
	request := make(api.TxnOps, len(ops))
	for i, op := range ops {
		request[i] = &api.TxnOp{KV: op}
	}

	// Avoid API.Txn, whose errors lack the HTTP status.
	var response struct {
		Results api.TxnResults
		Errors  json.RawMessage // Consul sends it even if it is null
	}
	_, err := c.API.Raw().Write("/v1/txn", request, &response, c.Write(ctx))

	// If ctx has ended, err may be the context's cause, so its status may belong to another
	// request. See ContextError.
	if ctx.Err() == nil && HasStatus(err, http.StatusConflict) {
		txnErrors, err := parseRollback(responseOf(err).Body, len(ops))
		return nil, txnErrors, err
	}
	if err == nil && len(response.Errors) == 0 {
		return nil, nil, errors.New("the answer has no errors field, so it is not Consul's")
	}
	return response.Results, nil, err
}

// parseRollback parses the response to a transaction of numOps operations that was rolled back. If
// it returns no error, the result contains at least one reason, and all of its indexes are valid.
func parseRollback(body string, numOps int) (TxnErrors, error) {
	isInvalid := func(e *api.TxnError) bool {
		return e == nil || e.OpIndex < 0 || e.OpIndex >= numOps
	}

	var response api.TxnResponse
	err := json.Unmarshal([]byte(body), &response)
	if err != nil || len(response.Errors) == 0 || slices.ContainsFunc(response.Errors, isInvalid) {
		return nil, errors.New("transaction rolled back without a reason")
	}

	txnErrors := make(TxnErrors)
	for _, e := range response.Errors {
		// Report a missing permission in the same way as for any other request. Look only at the
		// text before the first quotation mark, because other reasons quote their key, and a node
		// may have written a key named "Permission denied".
		beforeKey, _, _ := strings.Cut(e.What, `"`)
		if isDeniedByConsul(api.StatusError{Body: beforeKey}) {
			return nil, api.StatusError{Code: http.StatusForbidden, Body: e.What}
		}
		txnErrors[e.OpIndex] = e.What
	}
	return txnErrors, nil
}
