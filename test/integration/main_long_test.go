//go:build long

package integration

import "github.com/consulexec/consulexec/internal/idempotency"

func init() {
	atOnce = 8                 // most of these tests have a cluster each, of up to ten agents
	idempotency.Iterations = 1 // with the race detector, a checksum takes half a second
}
