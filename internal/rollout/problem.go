package rollout

import (
	"cmp"
	"fmt"
	"regexp"
	"strings"

	"github.com/consulexec/consulexec/internal/checks"
	"github.com/consulexec/consulexec/internal/nodes"
)

// This file says why a node is not healthy. The record and the public errors have only a check's ID,
// status and output for that, so any other reason takes the place of the output.

// failingCheck returns the check that explains why a node with this health is not healthy.
func failingCheck(health checks.Health) nodes.Check {
	return describe(health.Worst(), "")
}

// describe converts a check that is not passing. If context is not empty, it precedes the output.
func describe(check checks.Check, context string) nodes.Check {
	const hasNotRun = `it has not run yet, or prints nothing: with status = "passing" in its ` +
		"configuration file, a check passes until its first run"

	output := withoutURLSecrets(cmp.Or(check.Output, check.Notes))
	if check.MayNotHaveRun() {
		if output != "" {
			output += "; "
		}
		output += hasNotRun
	}
	if context != "" && output != "" {
		context += ": "
	}

	return nodes.Check{ID: check.CheckID, Status: check.Status, Output: withoutNUL(context + output)}
}

var (
	// urlUserinfo extends to the last @ before the path, because a password may contain one.
	urlUserinfo = regexp.MustCompile(`://[^\s/?#"]*@`)

	// urlQuery needs no scheme, because an error after redirects quotes a bare path. A query may contain
	// quotes, so it ends only at white space, apart from the punctuation of the text around it.
	urlQuery = regexp.MustCompile(`(/[^\s?"]*\?)\S*[^\s"':,.)]`)
)

// withoutURLSecrets replaces the user information and the query of each URL with ***. Consul repeats the
// URL of an HTTP check in the check's output, which would carry a password or a key into logs and records.
func withoutURLSecrets(text string) string {
	var result strings.Builder
	result.Grow(len(text))

	// The expressions are slow, and each poll describes every unhealthy node, so skip the other words.
	for word := range strings.SplitAfterSeq(text, " ") {
		if strings.Contains(word, "@") {
			word = urlUserinfo.ReplaceAllString(word, "://***@")
		}
		if strings.Contains(word, "?") {
			word = urlQuery.ReplaceAllString(word, "${1}***")
		}
		result.WriteString(word)
	}
	return result.String()
}

// withoutNUL replaces NUL with U+FFFD, as Consul does with invalid UTF-8. Callers may encode a check on
// its own, and some databases refuse JSON that contains a NUL.
func withoutNUL(text string) string {
	return strings.ReplaceAll(text, "\x00", "\uFFFD")
}

// otherLoss describes a node that has lost a check or a whole service.
func otherLoss(text string) nodes.Check {
	return nodes.Check{Output: withoutNUL(text), IsOtherLoss: true}
}

// lostInstances describes a node that has fewer passing instances than before its batch.
func lostInstances(now, before int) nodes.Check {
	const format = "the catalog has only %d of the %d instances that were passing before the command"
	return nodes.Check{Output: fmt.Sprintf(format, now, before)}
}

// lostCheck describes a node that had a quick check of the service, and now has this pace. option is
// Config.MinHealthyTimeName.
func lostCheck(pace checks.Pace, option string) nodes.Check {
	const (
		hasNone = "the service has lost its health check: if that is intended, start a new run without %s"
		hasSlow = "the service has lost its quick health check: if that is intended, raise %s to %v"
	)

	if !pace.IsTooSlow() {
		return otherLoss(fmt.Sprintf(hasNone, option))
	}
	return otherLoss(fmt.Sprintf(hasSlow, option, pace.LeastSlow().Timing().Lag()))
}

// lostServices describes a node on which these needs are not met.
func lostServices(lost []Need, current checks.Services) nodes.Check {
	first := lost[0]
	count := first.countIn(current)

	status, before, now := "passing", first.Passing, count.Passing
	if now >= before {
		status, before, now = "serving", first.Serving, count.Serving
	}
	text := fmt.Sprintf("service %s was %s before the command", first.Name, status)
	if now > 0 {
		const format = "service %s has only %d of the %d instances that were %s before the command"
		text = fmt.Sprintf(format, first.Name, now, before, status)
	}

	var others []string
	for _, need := range lost[1:] {
		others = append(others, need.Name)
	}
	if others != nil {
		text += " (also lost: " + strings.Join(others, ", ") + ")"
	}

	service := current.Named(first.Name)
	switch {
	case service.IsFailing():
		return describe(checks.Worst(service.Checks), text)
	case service.Name == "":
		return otherLoss(text + ", but is not in the catalog")
	case now == 0:
		return otherLoss(text + ", but only an instance without a check is left")
	default:
		return otherLoss(text)
	}
}

// outService describes a node on which the service of a hold is out.
func outService(hold Hold, outage Outage) nodes.Check {
	const format = "service %s can't spare %s while it is out on this node (%v)"
	return otherLoss(fmt.Sprintf(format, hold.Service, hold.Held[0], outage))
}
