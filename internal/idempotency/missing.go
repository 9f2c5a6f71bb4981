package idempotency

import (
	"context"
	"crypto/sha256"
	"slices"

	"github.com/hashicorp/consul/api"
)

const (
	// missingHashSize is the size of a node's hash in bytes. Even in a full set, a new node is
	// mistaken for an old one less than once in a billion times.
	missingHashSize = 6

	// maxMissing keeps the value below 200 KB, and so a transaction below Consul's 512 KB.
	// Beyond it, further missing nodes do not count as new.
	maxMissing = 1 << 15
)

// A missingSet is the key "missing": a short hash of each node that a call has reported as not
// having run the command. With it, a missing node is a new result for exactly one call.
//
// The set only grows, and does not say why a node is missing. If it mirrored the last call, two
// callers with different selections would have new results forever.
type missingSet struct {
	hashes []byte // one after the other
	index  uint64 // of the key, or 0 if it does not exist
}

func parseMissingSet(pair *api.KVPair) missingSet {
	count := min(len(pair.Value)/missingHashSize, maxMissing)
	return missingSet{hashes: pair.Value[:count*missingHashSize], index: pair.ModifyIndex}
}

// with returns the hashes of the set, followed by those of the names that it lacks.
func (m missingSet) with(names []string) []byte {
	known := make(map[string]bool)
	for hash := range slices.Chunk(m.hashes, missingHashSize) {
		known[string(hash)] = true
	}

	hashes := slices.Clone(m.hashes)
	for _, name := range names {
		sum := sha256.Sum256([]byte(KeyOf(name)))
		hash := sum[:missingHashSize]
		if !known[string(hash)] && len(hashes) < maxMissing*missingHashSize {
			known[string(hash)] = true
			hashes = append(hashes, hash...)
		}
	}
	return hashes
}

// SaveMissing records the nodes that this call reports as down, silent or skipped. If one of them
// is new, the call is not replayed. session holds the lock, or is empty if the call has released
// it.
//
// If another call writes the set in between, this one's nodes are not saved, and a later call
// reports them as new again. That is better than a node which nobody reports.
func (r *Record) SaveMissing(ctx context.Context, session string, names []string) error {
	if !r.hasLocked || len(names) == 0 {
		return nil
	}

	// Either check fails if the record has been deleted, which would leave the key behind.
	check := r.checkHolder(session)
	if session == "" {
		// Other calls may have reported the same nodes while this one waited at its gate.
		if err := r.read(ctx); err != nil {
			return err
		}
		check = r.checkHead()
	}

	hashes := r.missing.with(names)
	if r.Head.isTombstone() || len(hashes) == len(r.missing.hashes) {
		return nil
	}
	r.changed = true

	write := &api.KVTxnOp{
		Verb:  api.KVCAS,
		Key:   r.store.key(missingKey),
		Value: hashes,
		Index: r.missing.index,
	}
	_, err := r.store.transact(ctx, "save the missing nodes", check, write)
	return err
}
