package format

import (
	"encoding/json"
	"errors"
	"fmt"
	"unicode/utf8"

	"github.com/consulexec/consulexec"
	"github.com/consulexec/consulexec/cmd/consul-exec/internal/nodeset"
)

// A Result keeps only a limited total of output. The library reports no error for the rest if the
// caller received it in events, as this program does. But the reader of the JSON summary may ignore
// the events, so this file adds the errors.

// CutSummaryError returns an error that matches [consulexec.ErrOutputMissing] if the JSON summary of
// result lacks output that was received. Otherwise it returns nil.
func CutSummaryError(result *consulexec.Result) error {
	var names []string
	for _, node := range result.Nodes {
		if isCutFromSummary(node) {
			names = append(names, node.Node)
		}
	}
	if names == nil {
		return nil
	}

	return fmt.Errorf("%w from the summary, which holds at most 256 MiB: %s; the events have all of it, "+
		"or save it with -output-dir and another format, or set your own limit with -max-output",
		consulexec.ErrOutputMissing, nodeset.BriefN(names, maxSummaryNames))
}

// isCutFromSummary reports whether node.Output lacks output that was received.
func isCutFromSummary(node consulexec.NodeResult) bool {
	numOmitted := node.OutputBytes - int64(len(node.Output))

	// If the rest of the output may not have arrived, the library omits an incomplete last character.
	mayHaveMore := node.OutputMissing || node.State == consulexec.StateRunning ||
		node.State == consulexec.StateLost
	if mayHaveMore {
		return numOmitted >= utf8.UTFMax
	}
	return numOmitted > 0
}

// markedAsCut returns node with OutputMissing set, and with an error that also says that the output
// is cut.
func markedAsCut(node consulexec.NodeResult) consulexec.NodeResult {
	const cut = "output is missing from the summary, which holds at most 256 MiB"

	message := cut
	if node.Err != nil {
		message = node.Err.Error() + "; " + cut
	}
	details := cut
	if earlier := Details(node.Err); earlier != "" {
		details = earlier + "; " + cut
	}

	// Only a NodeError has details in JSON, and decoding is the only way to make a NodeError that
	// matches other errors. Neither step can fail.
	encoded, _ := json.Marshal(map[string]any{
		"error":         message,
		"error_details": details,
		"error_is":      ErrorNames(errors.Join(node.Err, consulexec.ErrOutputMissing)),
		"unhealthy":     UnhealthyIn(node.Err),
	})
	var decoded consulexec.NodeResult
	_ = json.Unmarshal(encoded, &decoded)

	node.Err = decoded.Err
	node.OutputMissing = true
	return node
}
