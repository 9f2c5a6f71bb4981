//go:build !race

package deploys

// hasRaceDetector reduces the longest tests to a sample, because the detector makes them eight times as slow.
const hasRaceDetector = false
