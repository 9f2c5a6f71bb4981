package recordstore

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

	"github.com/consulexec/consulexec/internal/consul"
)

// listedKeys are the keys and folders that List reads from every record. Their size does not depend
// on the number of nodes.
var listedKeys = []string{headKey, lockKey, stopKey, summaryKey, gatesFolder, callsFolder}

// maxVerifiedNodes is the size of the largest run whose success List verifies by reading the whole
// record. The keys of such a run take about 33 KB. For a larger run, List trusts the summary.
const maxVerifiedNodes = 100

// The index ids/started/ has a folder for each hour, and List reads those folders from the newest
// to the oldest. The first request covers only a few hours, because an hour may contain thousands
// of records. Later requests cover more hours, because an hour may also contain just one.
const (
	firstHours = 2
	laterHours = 32
)

// startedEntryPattern matches the last part of what layout.startedKey returns.
var startedEntryPattern = regexp.MustCompile(`^(\d{1,19})-([0-9a-f]{32})$`)

// A lister reads the records under a prefix.
type lister struct {
	index store           // has the prefix, but no record name
	seen  map[string]bool // the record names found in the index so far
}

// List yields the status of each record under a prefix, from the newest to the oldest. It reads the
// records as the loop needs them. A status usually lacks Nodes.
//
// For a damaged record, List yields ErrInvalid and continues. Any other error ends the sequence.
func List(ctx context.Context, client *consul.Client, prefix string) iter.Seq2[*Status, error] {
	return func(yield func(*Status, error) bool) {
		l := lister{
			index: store{layout: layout{prefix: prefix}, client: client, isReadOnly: true},
			seen:  make(map[string]bool),
		}
		err := l.list(ctx, yield)
		if err != nil && !errors.Is(err, errHasEnough) {
			yield(nil, err)
		}
	}
}

// errHasEnough ends the listing when the caller breaks out of its loop.
var errHasEnough = errors.New("the caller needs no more records")

func (l lister) list(ctx context.Context, yield func(*Status, error) bool) error {
	hours, err := l.readHours(ctx)
	if err != nil {
		return err
	}

	groupSize := consul.MaxTxnOps / len(listedKeys)
	numHours := firstHours
	var names []string
	for len(hours)+len(names) > 0 {
		if len(names) < groupSize && len(hours) > 0 {
			size := min(numHours, len(hours))
			older, err := l.readNames(ctx, hours[:size])
			if err != nil {
				return err
			}
			names = append(names, older...)
			hours = hours[size:]
			numHours = laterHours
			continue
		}

		size := min(groupSize, len(names))
		if err := l.yieldRecords(ctx, names[:size], yield); err != nil {
			return err
		}
		names = names[size:]
	}
	return nil
}

// readHours returns the hours for which the index has a folder, from the newest to the oldest.
func (l lister) readHours(ctx context.Context) ([]int64, error) {
	index := l.index.startedIndex()
	folders, err := l.index.listFor(ctx, l.index.listOperation(), index, "/")
	if err != nil {
		return nil, err
	}
	if len(folders) == 0 {
		return nil, l.index.checkKeyReadable(ctx, l.index.listOperation(), index+"any") // see checkReadable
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
	pairs, err := l.index.readTrees(ctx, folders)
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

	// Skip duplicates. An ID has two entries if somebody deleted its record and a later call
	// created the record again.
	var names []string
	for _, e := range entries {
		if !l.seen[e.name] {
			l.seen[e.name] = true
			names = append(names, e.name)
		}
	}
	return names, nil
}

// yieldRecords reads the named records, usually in one or two requests, and yields those that exist.
func (l lister) yieldRecords(ctx context.Context, names []string, yield func(*Status, error) bool) error {
	var records []store
	var trees []string
	for _, name := range names {
		s := l.index
		s.name = name
		records = append(records, s)
		for _, key := range listedKeys {
			trees = append(trees, s.key(key))
		}
	}
	someKeys, err := l.index.readTrees(ctx, trees)
	if err != nil {
		return err
	}

	statuses := make([]*Status, len(records)) // nil if the whole record must be read
	var folders []string
	for i, s := range records {
		c, err := parseContents(s.layout, s.ownKeys(someKeys))
		if err != nil || needsAllKeys(&c) {
			folders = append(folders, s.folder())
		} else {
			statuses[i] = summaryStatus(&c)
		}
	}
	allKeys, err := l.index.readTrees(ctx, folders)
	if err != nil {
		return err
	}

	for i, s := range records {
		status := statuses[i]
		var err error
		if status == nil {
			status, err = statusOf(ctx, s, s.ownKeys(allKeys))
		}

		switch {
		case errors.Is(err, ErrUnknown):
			continue // the record was deleted, or only Stop has used the ID
		case err != nil && !errors.Is(err, ErrInvalid):
			return err
		case !yield(status, err):
			return errHasEnough
		}
	}
	return nil
}

// needsAllKeys reports whether List must read the whole record. c contains only the listedKeys.
func needsAllKeys(c *Contents) bool {
	switch {
	case !c.Head.wasUsed() || c.damagedKey != "":
		return true // statusOf finds the error, which may be that ACLs hid keys from the transaction
	case c.IsLocked() || c.Head.isTombstone():
		return false
	case c.summaryIndex == 0 || c.summary.IsAhead:
		return true // a call died before or between its transactions
	case c.lock.needsCheckpoint():
		return true // an interrupted checkpoint may have recorded acks that the summary lacks
	default:
		return c.summary.Counts.haveAllSucceeded() && c.summary.Counts.Total() <= maxVerifiedNodes
	}
}
