package recordstore

import (
	"fmt"

	"github.com/consulexec/consulexec/internal/nodes"
)

// This file detects forged and missing keys in a record.

// hasLostHead reports whether the head is missing even though the record contains keys that are
// written together with the head or after it.
func (c *Contents) hasLostHead() bool {
	hasOtherKeys := c.lock.index > 0 || c.summaryIndex > 0 || c.IsStopped() || len(c.Acked) > 0
	return c.headIndex == 0 && hasOtherKeys
}

// hasAllTargets reports whether all pages under targets/ are present and undamaged. A call writes
// its pages and the summary before its first offer, so if a page is missing, the summary counts
// more nodes than the record contains.
func (c *Contents) hasAllTargets() bool {
	hasSummary := !c.summary.Updated.IsZero()
	if c.targets.isDamaged || len(c.targets.pages) == 0 || !hasSummary {
		return false
	}

	// A checkpoint records acks before it updates the summary, so Acked may be ahead of the
	// summary. Count the targets that the run needed at the time when the summary was written.
	numAckedThen := c.summary.Counts.numAcked()
	numNodes := len(c.Acked)
	for _, t := range c.targets.byName {
		if _, hasAcked := c.Acked[t.key]; !hasAcked && t.isNeeded(numAckedThen) {
			numNodes++
		}
	}
	return numNodes >= c.summary.Counts.Total()
}

// checkIntact returns an error if no call has used the ID, or if the record is not as calls wrote
// it. A call tolerates damage wherever that is safe, but a reader must not guess. The contents must
// come from a read of all keys.
func (c *Contents) checkIntact() error {
	switch {
	case c.damagedKey != "":
		key := nodes.Truncate(c.layout.relative(c.damagedKey), maxTextLength)
		return c.damaged(fmt.Sprintf("its key %q is not valid, or too large", key))
	case c.hasLostHead():
		return c.damaged("it has no head")
	case c.headIndex == 0:
		return ErrUnknown
	case !c.Head.wasUsed():
		// Stop created this record for an ID that no call had used. If it were reported as a
		// stopped run, the user could mistake it for the run that they meant to stop.
		return fmt.Errorf("%w, but an attempt to stop it has blocked it", ErrUnknown)
	}

	// If the key of a failed node or a page of pending nodes were missing, the remaining keys could
	// make the run look successful. So compare them with the summary.
	isSummaryExact := c.summaryIndex > 0 && !c.summary.IsAhead && !c.Head.isTombstone()
	counts := c.count()
	lacksNodes := !c.summary.Counts.haveAllSucceeded() || counts.Total() < c.summary.Counts.Total()
	if isSummaryExact && counts.haveAllSucceeded() && lacksNodes {
		return c.damaged("it lacks nodes that its summary counts")
	}
	return nil
}

// CheckHasNodes returns an error unless the record says which nodes have started the command. The
// error matches ErrInvalid if the record is damaged, ErrUnknown if no call has used the ID, and
// ErrExpired if a sweep has deleted the nodes (see expiry.go).
func (c *Contents) CheckHasNodes() error {
	if err := c.checkIntact(); err != nil {
		return err
	}
	if c.Head.isTombstone() {
		return fmt.Errorf("%w, and its record no longer has the nodes", c.Head.expiredError())
	}
	return nil
}

// damaged returns an error that says that the record is damaged, and describes the problem.
func (c *Contents) damaged(problem string) error {
	return invalidf("%s is damaged: %s", c.describe(c.Head), problem)
}

// unknownFormatError returns the error for a head that this release cannot use.
func (c *Contents) unknownFormatError(head Head, itsVersion int) error {
	switch {
	case itsVersion > version:
		return fmt.Errorf("%s has the version %d, and this program reads only %d: %w",
			c.describe(head), itsVersion, version, errNewerRecord)
	case itsVersion != 0 && itsVersion != version:
		return invalidf("%s has the version %d, and this program reads only %d",
			c.describe(head), itsVersion, version)
	default:
		return c.damaged(`its key "head" is not valid`)
	}
}

// describe names the record in an error message. The text contains the record's folder, and also
// its ID if the head is credible.
func (c *Contents) describe(head Head) string {
	if head.belongsIn(c.layout.name) {
		return fmt.Sprintf("the record of %q in %q", head.exactID(), c.layout.folder())
	}
	return fmt.Sprintf("the record in %q", c.layout.folder())
}
