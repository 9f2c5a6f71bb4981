package idempotency

import (
	"context"
	"encoding/json"
	"fmt"
	"path"
	"strconv"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec/internal/consul"
)

// Consul's keys do not expire. So each record has an empty key in a folder that names the hour in
// which its time is over. Some time later, a call with any ID forgets its nodes. The ID stays spent:
// a caller whose clock is fast must not begin the order again for others.
const (
	margin       = 24 * time.Hour
	tombstoneTTL = 30 * 24 * time.Hour
)

// expiry returns the key that says when the time of the record is over.
func (o *Record) expiry(at time.Time) string {
	return fmt.Sprintf("%sexpires/%d/%s", o.ids, at.Unix()/3600, o.name)
}

// Sweep forgets the orders under a prefix whose time is over.
func Sweep(ctx context.Context, client *consul.Client, prefix string) error {
	o := Record{client: client, ids: folder(prefix)}
	hours, err := o.list(ctx, o.ids+"expires/", "/", 1)
	for _, hour := range hours {
		if n, _ := strconv.ParseInt(path.Base(hour), 10, 64); err != nil || time.Now().Add(-margin).Unix()/3600 <= n {
			continue
		}
		var keys []string
		keys, err = o.list(ctx, hour, "", 1)
		for _, key := range keys {
			if err == nil {
				o.name = path.Base(key)
				err = o.expire(ctx, key)
			}
		}
	}
	return err
}

// list returns the keys in a folder, or up to a separator.
func (o *Record) list(ctx context.Context, folder, separator string, patience time.Duration) (keys []string, err error) {
	op := consul.Operation{Action: "list keys under " + folder, Permission: "key:list on " + folder, RetryFor: patience}
	err = o.client.Do(ctx, op, func(ctx context.Context) error {
		found, meta, err := o.client.API.KV().Keys(folder, separator, o.client.Query(ctx))
		if err == nil {
			err = consul.CheckAnswer(meta, len(found) == 0)
		}
		keys = found
		return err
	})
	return keys, err
}

// expire marks an order as spent, and forgets its nodes and what its last call has left. If it has
// been spent for spentTime, or has the form of an older version, nothing stays. The mark alone is not
// enough: another call may have just made it. An order that a call drives is left alone.
func (o *Record) expire(ctx context.Context, expiry string) error {
	return o.client.Try(ctx, consul.Operation{Action: "expire an old ID", Permission: o.need()}, func(ctx context.Context) error {
		get := func(name string) (*api.KVPair, error) {
			pair, _, err := o.client.API.KV().Get(o.key(name), o.client.Query(ctx))
			return pair, err
		}
		head, err := get("head")
		if err != nil {
			return err
		}
		drive, err := get("lock")
		if err != nil {
			return err
		}
		if drive != nil && drive.Session != "" {
			return nil
		}
		ops := []*api.KVTxnOp{{Verb: api.KVDelete, Key: expiry}}
		var h Head
		switch {
		case head == nil:
		case json.Unmarshal(head.Value, &h) != nil, h.Version != version, h.Expired && time.Since(h.Created.Add(h.TTL)) > tombstoneTTL:
			ops = append(ops, &api.KVTxnOp{Verb: api.KVDeleteTree, Key: o.key("")})
		case time.Since(h.Created.Add(h.TTL)) > margin:
			h.Expired = true
			ops = append(ops, &api.KVTxnOp{Verb: api.KVCAS, Key: head.Key, Value: marshal(h), Index: head.ModifyIndex},
				&api.KVTxnOp{Verb: api.KVDeleteTree, Key: o.key("nodes/")}, &api.KVTxnOp{Verb: api.KVSet, Key: o.expiry(time.Now().Add(tombstoneTTL))})
			if drive != nil && isID.Match(drive.Value) {
				ops = append(ops, &api.KVTxnOp{Verb: api.KVCAS, Key: drive.Key, Index: drive.ModifyIndex},
					&api.KVTxnOp{Verb: api.KVDeleteTree, Key: o.base(string(drive.Value))})
			}
		}
		_, _, err = o.client.Transact(ctx, ops) // it is refused if a call begins now
		return err
	})
}
