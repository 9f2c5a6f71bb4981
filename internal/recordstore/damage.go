package recordstore

import (
	"fmt"

	"github.com/consulexec/consulexec/internal/nodes"
)

// This file finds out whether keys of a record are forged or missing.

// hasLostHead reports whether the head is missing, but not the keys that are written with or after it.
func (c *Contents) hasLostHead() bool {
	hasOtherKeys := c.lock.index > 0 || c.summaryIndex > 0 || c.IsStopped() || len(c.Acked) > 0
	return c.headIndex == 0 && hasOtherKeys
}

// hasAllTargets reports whether no page is damaged or missing. A call writes its pages and the summary
// before its first offer, so a missing page shows as nodes that only the summary counts.
func (c *Contents) hasAllTargets() bool {
	hasSummary := !c.summary.Updated.IsZero()
	if c.targets.isDamaged || len(c.targets.pages) == 0 || !hasSummary {
		return false
	}

	// A checkpoint records acks before it updates the summary, so count what was needed back then.
	numAckedThen := c.summary.Counts.numAcked()
	numNodes := len(c.Acked)
	for _, t := range c.targets.byName {
		if _, hasAcked := c.Acked[t.key]; !hasAcked && t.isNeeded(numAckedThen) {
			numNodes++
		}
	}
	return numNodes >= c.summary.Counts.Total()
}

// checkIntact fails unless a call has used the ID, and the record is as calls have written it. A call
// continues wherever that is safe, but a reader must not guess. All keys must have been read.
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
		// Stop has created the record. As a stopped run, it would pass for the one that was meant.
		return fmt.Errorf("%w, but an attempt to stop it has blocked it", ErrUnknown)
	}

	// Without the key of a node that has failed, or a page of pending ones, the rest would look like
	// a success.
	isSummaryExact := c.summaryIndex > 0 && !c.summary.IsAhead && !c.Head.isTombstone()
	counts := c.count()
	lacksNodes := !c.summary.Counts.haveAllSucceeded() || counts.Total() < c.summary.Counts.Total()
	if isSummaryExact && counts.haveAllSucceeded() && lacksNodes {
		return c.damaged("it lacks nodes that its summary counts")
	}
	return nil
}

// CheckHasNodes fails unless the record says which nodes have started the command: with ErrInvalid if it is
// damaged, with ErrUnknown if no call has used the ID, and with ErrExpired if the nodes have been swept.
func (c *Contents) CheckHasNodes() error {
	if err := c.checkIntact(); err != nil {
		return err
	}
	if c.Head.isTombstone() {
		return fmt.Errorf("%w, and its record no longer has the nodes", c.Head.expiredError())
	}
	return nil
}

// damaged returns the error of a reader for a record with this problem.
func (c *Contents) damaged(problem string) error {
	return invalidf("%s is damaged: %s", c.describe(c.Head), problem)
}

// unknownFormatError returns the error for a head that this version cannot use.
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

// describe names the record for an error: by its folder, and by its ID if the head is credible.
func (c *Contents) describe(head Head) string {
	if head.belongsIn(c.layout.name) {
		return fmt.Sprintf("the record of %q in %q", head.exactID(), c.layout.folder())
	}
	return fmt.Sprintf("the record in %q", c.layout.folder())
}
