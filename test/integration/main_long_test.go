//go:build long

package integration

import "github.com/consulexec/consulexec/internal/recordstore"

func init() {
	// Most of the long tests have a cluster of their own, with up to twelve agents.
	maxParallelTests = 8

	// With the race detector, the checksum of a command would take half a second.
	recordstore.Iterations = 1
}
