// Package traffic tests that the deploy of docs/rolling-deploys.md drops no request. It runs the guide's
// blocks on real agents with ACLs, behind a real HAProxy, under a steady load. It needs Linux and the build
// tag long.
//
// So that the machine's speed does not matter, the test replaces each of the guide's pauses by the condition
// that the pause is for. With the flag -guide-times it keeps them, and measures the table of
// docs/internals/measurements.md.
package traffic
