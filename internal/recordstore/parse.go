package recordstore

import (
	"encoding/json"
	"path"
	"strings"

	"github.com/hashicorp/consul/api"

	"github.com/consulexec/consulexec/internal/nodes"
)

// parseContents parses the keys of a record. A damaged key is noted in the contents rather than
// returned as an error, because calls can do without most keys. However, if this release cannot use
// the head, parseContents returns empty contents and ErrInvalid.
func parseContents(l layout, pairs api.KVPairs) (Contents, error) {
	c := newContents(l)
	for _, pair := range pairs {
		if err := c.addKey(pair); err != nil {
			return newContents(l), err
		}
	}
	return c, nil
}

// addKey adds one key to the contents. It ignores an unknown key, which a later release may have
// written.
func (c *Contents) addKey(pair *api.KVPair) error {
	key := c.layout.relative(pair.Key)
	folder, name := path.Split(key)
	isValid := true
	maxSize := maxValueSize

	switch {
	case key == headKey:
		if err := c.addHead(pair); err != nil {
			return err
		}
		isValid = c.Head.belongsIn(c.layout.name)

	case key == lockKey:
		c.lock = lockState{session: pair.Session, holder: parseHolder(pair.Value), index: pair.ModifyIndex}
		isValid = len(pair.Value) == 0 || c.lock.holder.Session != ""

	case key == stopKey:
		c.stopIndex = pair.ModifyIndex
		c.StoppedBy, isValid = parseStopMark(pair.Value)

	case key == summaryKey:
		c.summaryIndex = pair.ModifyIndex
		c.summary, isValid = parseSummary(pair.Value)

	case key == takeoverKey:
		c.hasTakenOver = true

	case key == newKey:
		c.newMark = newMark{exists: true, setBy: string(pair.Value)}

	case folder == nodesFolder:
		var n Node
		n, isValid = parseNode(name, pair.Value)
		if n.Name != "" {
			c.setNode(n)
		}

	case folder == targetsFolder:
		isValid = c.targets.parsePage(key, pair.Value)
		c.targets.isDamaged = c.targets.isDamaged || !isValid
		maxSize = maxListSize

	case folder == servicesFolder:
		c.services[key], isValid = parseServices(pair.Value)
		maxSize = maxListSize

	case folder == callsFolder:
		c.calls[name], isValid = parseAcceptedCall(pair.Value, pair.CreateIndex)
		maxSize = maxListSize

	case strings.HasPrefix(key, gatesFolder):
		if pair.Session != "" {
			c.waiters = append(c.waiters, waiter{key: key, wait: parseWait(pair.Value)})
		}

	default:
		return nil
	}

	if !isValid || len(pair.Value) > maxSize {
		c.damagedKey = pair.Key
	}
	if !isValid && (folder == targetsFolder || folder == servicesFolder || folder == callsFolder) {
		c.blockingKey = pair.Key
	}
	return nil
}

// addHead adds the key "head" to the contents. It returns an error if this release cannot use the
// record.
func (c *Contents) addHead(pair *api.KVPair) error {
	head, isValid := parseHead(pair.Value)
	isComplete := head.ID != "" && uuidPattern.MatchString(head.RunName)
	if !isValid || head.Version != version || !isComplete {
		return c.unknownFormatError(head, versionOf(pair.Value))
	}

	c.Head = head
	c.headIndex = pair.ModifyIndex
	return nil
}

// parseStopMark parses the value of the key "stop". It returns false if the value is damaged. The
// ID counts as stopped even then, so the returned mark is never nil.
func parseStopMark(value []byte) (*StopMark, bool) {
	var mark StopMark
	err := json.Unmarshal(value, &mark)

	mark.User = nodes.Truncate(mark.User, maxTextLength)
	mark.Reason = nodes.Truncate(mark.Reason, maxTextLength)
	mark.Successor = mark.Successor[:min(len(mark.Successor), maxTextLength)]
	return &mark, err == nil && isPlausible(mark.At)
}
