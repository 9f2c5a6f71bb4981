package explain

import (
	"fmt"
	"strconv"
	"strings"

	"github.com/consulexec/consulexec/internal/filter"
	"github.com/consulexec/consulexec/internal/optionname"
)

// MissingKeys explains why a run is refused. The filter compares the keys negatively, and each of the
// named nodes lacks at least one of them.
func MissingKeys(style optionname.Style, f filter.Filter, keys []filter.Key, names []string) string {
	quoted := listed(keys, func(key filter.Key) string { return strconv.Quote(key.Name) })
	const format = "nothing ran, because the filter does not say whether to select a node that lacks " +
		"the key %s (%s): unless the key is mistyped, write %s to leave such nodes out, or %s to include them"
	return Printable(fmt.Sprintf(format, strings.Join(quoted, " or "), JoinNames(names),
		style.Whole("WithFilter", f.Skipping(keys)), style.Whole("WithFilter", f.Selecting(keys))))
}
