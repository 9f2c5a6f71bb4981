package consul

import (
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"slices"

	"github.com/hashicorp/consul/api"
)

// MaxTxnOps is how many operations any Consul takes in a transaction. Versions
// up to 1.12 take no more.
const MaxTxnOps = 64

// TxnErrors says why operations of a transaction failed, by their indexes.
type TxnErrors map[int]string

// Transact applies operations to keys, all or none. If some of them fail it
// returns the reasons and no error, unless the token lacks a permission. Otherwise it
// returns what was read. It does not use API.Txn, whose errors lack the status.
func (c *Client) Transact(ctx context.Context, ops []*api.KVTxnOp) (api.TxnResults, TxnErrors, error) {
	body := make(api.TxnOps, len(ops))
	for i, op := range ops {
		body[i] = &api.TxnOp{KV: op}
	}
	var response struct {
		Results api.TxnResults
		Errors  json.RawMessage
	}
	_, err := c.API.Raw().Write("/v1/txn", body, &response, c.Write(ctx))
	var rolledBack api.TxnResponse
	isOfNone := func(e *api.TxnError) bool { return e == nil || e.OpIndex < 0 || e.OpIndex >= len(ops) }
	switch {
	case err == nil && len(response.Errors) == 0:
		return nil, nil, errors.New("the answer has no errors field, so it is not Consul's")
	case !HasStatus(err, http.StatusConflict):
		return response.Results, nil, err
	case json.Unmarshal([]byte(answer(err).Body), &rolledBack) != nil, len(rolledBack.Errors) == 0, slices.ContainsFunc(rolledBack.Errors, isOfNone):
		return nil, nil, errors.New("transaction rolled back without a reason")
	}
	refusals := make(TxnErrors)
	for _, e := range rolledBack.Errors {
		if denied := (api.StatusError{Code: http.StatusForbidden, Body: e.What}); saysDenied(denied) {
			return nil, nil, denied
		}
		refusals[e.OpIndex] = e.What
	}
	return nil, refusals, nil
}

// Apply makes a transaction that reads nothing, and retries it as Do does.
func (c *Client) Apply(ctx context.Context, op Operation, ops ...*api.KVTxnOp) (refusals TxnErrors, err error) {
	err = c.Do(ctx, op, func(ctx context.Context) error {
		_, refusals, err = c.Transact(ctx, ops)
		return err
	})
	return refusals, err
}
