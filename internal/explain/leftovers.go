package explain

import (
	"cmp"
	"slices"
	"strings"
)

// What becomes of the files that a script has left, and what to do about them.
const (
	leftoversAdvice = ": have the script write them elsewhere, or remove them"

	keptForADay    = "stay there for only a day" + leftoversAdvice
	keptForAMinute = "stay there for only a minute, because the node could not copy them to a disk" +
		leftoversAdvice
)

// describeLeftovers says that a script left files in dir, which may be unknown. fate is keptForADay
// or keptForAMinute.
func describeLeftovers(dir, fate string) string {
	return "the script left files in " + cmp.Or(dir, "its temporary directory") + ", which " + fate
}

// extractLeftoversAdvice returns the problems without the advice on a script's files, and that advice
// once. A summary shortens the text of each node, and would cut the advice off. The function works on
// text because the problems may come from a decoded Result.
func extractLeftoversAdvice(problems []NodeProblem) (rest []NodeProblem, advice []string) {
	rest = slices.Clone(problems)
	for _, fate := range []string{keptForADay, keptForAMinute} {
		clause := ", which " + fate
		isFound := false
		for i, p := range rest {
			isFound = isFound || strings.Contains(p.Details, clause)
			rest[i].Text = strings.Replace(p.Text, clause, "", 1)
			rest[i].Details = strings.Replace(p.Details, clause, "", 1)
		}
		if isFound {
			advice = append(advice, "the files "+fate)
		}
	}
	return rest, advice
}
