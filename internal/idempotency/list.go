package idempotency

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"path"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec/internal/consul"
)

// listedKeys are the keys and folders that a list reads of each record. Their size does not depend on
// the number of nodes.
var listedKeys = []string{headKey, lockKey, stopKey, summaryKey, gatesFolder, callsFolder}

// The index is read from its newest hour back. The first request is for few hours, because each may
// have thousands of records. Each further one is for more, because each may have only one.
const (
	firstHours  = 2
	hoursGrowth = 4
)

// startedEntryPattern matches the last part of what store.startedKey returns.
var startedEntryPattern = regexp.MustCompile(`^(\d{1,19})-([0-9a-f]{32})$`)

// A lister reads the records under a prefix.
type lister struct {
	index store           // without the name of a record
	seen  map[string]bool // the names that the index has had so far
}

// List yields the status of each record under a prefix, without its nodes, from the newest to the
// oldest. It reads them as they are needed. It yields ErrInvalid in place of a record that is
// damaged, and continues. After any other error it ends.
func List(ctx context.Context, client *consul.Client, prefix string) iter.Seq2[*Status, error] {
	return func(yield func(*Status, error) bool) {
		l := lister{
			index: store{client: client, prefix: prefix, isReadOnly: true},
			seen:  make(map[string]bool),
		}
		err := l.list(ctx, yield)
		if err != nil && !errors.Is(err, errHasEnough) {
			yield(nil, err)
		}
	}
}

// errHasEnough ends a list whose loop has been left.
var errHasEnough = errors.New("the caller needs no more records")

func (l lister) list(ctx context.Context, yield func(*Status, error) bool) error {
	hours, err := l.readHours(ctx)
	if err != nil {
		return err
	}

	for numHours := firstHours; len(hours) > 0; numHours = min(numHours*hoursGrowth, consul.MaxTxnOps) {
		size := min(numHours, len(hours))
		names, err := l.readNames(ctx, hours[:size])
		if err != nil {
			return err
		}
		hours = hours[size:]

		for group := range slices.Chunk(names, consul.MaxTxnOps/len(listedKeys)) {
			if err := l.yieldRecords(ctx, group, yield); err != nil {
				return err
			}
		}
	}
	return nil
}

// operation describes any request of a list.
func (l lister) operation() consul.Operation {
	return l.index.operation("list the records of IDs")
}

// readHours returns the hours that the index has, from the newest to the oldest.
func (l lister) readHours(ctx context.Context) ([]int64, error) {
	index := l.index.startedIndex()
	folders, err := l.index.listFor(ctx, l.operation(), index, "/")
	if err != nil {
		return nil, err
	}
	if len(folders) == 0 {
		return nil, l.index.checkKeyReadable(ctx, l.operation(), index+"any") // see checkReadable
	}

	var hours []int64
	for _, folder := range folders {
		if hour, err := strconv.ParseInt(path.Base(folder), 10, 64); err == nil {
			hours = append(hours, hour)
		}
	}
	slices.Sort(hours)
	slices.Reverse(hours)
	return hours, nil
}

// readNames returns the names of the records that were created in these hours, newest first.
func (l lister) readNames(ctx context.Context, hours []int64) ([]string, error) {
	var folders []string
	for _, hour := range hours {
		folders = append(folders, fmt.Sprintf("%s%d/", l.index.startedIndex(), hour))
	}
	pairs, err := l.readTrees(ctx, folders)
	if err != nil {
		return nil, err
	}

	type entry struct {
		created uint64
		name    string
	}
	var entries []entry
	for _, pair := range pairs {
		if match := startedEntryPattern.FindStringSubmatch(path.Base(pair.Key)); match != nil {
			created, _ := strconv.ParseUint(match[1], 10, 64) // 19 digits always fit
			entries = append(entries, entry{created: created, name: match[2]})
		}
	}
	slices.SortStableFunc(entries, func(a, b entry) int { return cmp.Compare(b.created, a.created) })

	// An ID has two entries if somebody has deleted its record, and a call has started over.
	var names []string
	for _, e := range entries {
		if !l.seen[e.name] {
			l.seen[e.name] = true
			names = append(names, e.name)
		}
	}
	return names, nil
}

// yieldRecords reads the named records in one request, and yields those that exist.
func (l lister) yieldRecords(ctx context.Context, names []string, yield func(*Status, error) bool) error {
	var records []*Record
	var trees []string
	for _, name := range names {
		r := newReader(l.index.client, l.index.prefix, name)
		records = append(records, r)
		for _, key := range listedKeys {
			trees = append(trees, r.store.key(key))
		}
	}
	pairs, err := l.readTrees(ctx, trees)
	if err != nil {
		return err
	}

	for _, r := range records {
		isForeign := func(pair *api.KVPair) bool { return !strings.HasPrefix(pair.Key, r.store.folder()) }
		status, err := r.listedStatus(ctx, slices.DeleteFunc(slices.Clone(pairs), isForeign))
		switch {
		case errors.Is(err, ErrUnknown):
			continue // it has been deleted
		case err != nil && !errors.Is(err, ErrInvalid):
			return err
		case !yield(status, err):
			return errHasEnough
		}
	}
	return nil
}

// listedStatus returns the status of a record without its nodes. pairs has its listedKeys.
func (r *Record) listedStatus(ctx context.Context, pairs api.KVPairs) (*Status, error) {
	if err := r.parseKeys(pairs); err != nil {
		return nil, err
	}

	// A transaction leaves out what the token may not read, so a missing head proves nothing. The
	// summary is missing or ahead if a call has died before or between its transactions.
	mayHaveNodes := r.lockHolder == "" && !r.foundHead.isTombstone()
	hasWrongCounts := mayHaveNodes && (r.summaryIndex == 0 || r.summary.IsAhead)
	if r.headIndex > 0 && !hasWrongCounts {
		if err := r.checkKeys(); err != nil {
			return nil, err
		}
		return r.summaryStatus(), nil
	}

	status, err := r.readStatus(ctx)
	if err != nil {
		return nil, err
	}
	status.Acked = nil
	status.Waiting = nil
	return status, nil
}

// readTrees returns all keys that begin with one of these texts. Only a transaction can read several
// trees in one request. It has no writes, so it does not enter Raft's log.
func (l lister) readTrees(ctx context.Context, trees []string) (api.KVPairs, error) {
	var ops []*api.KVTxnOp
	for _, tree := range trees {
		ops = append(ops, &api.KVTxnOp{Verb: api.KVGetTree, Key: tree})
	}

	client := l.index.client
	var results api.TxnResults
	err := client.Do(ctx, l.operation(), func(ctx context.Context) (err error) {
		var failed consul.TxnErrors
		results, failed, err = client.Transact(ctx, ops)
		if err == nil && len(failed) > 0 {
			return fmt.Errorf("the transaction was rolled back: %v", failed)
		}
		return err
	})
	if err != nil {
		return nil, err
	}

	var pairs api.KVPairs
	for _, result := range results {
		if result != nil && result.KV != nil {
			pairs = append(pairs, result.KV)
		}
	}
	return pairs, nil
}
