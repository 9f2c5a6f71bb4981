//go:build race

package deploys

const hasRaceDetector = true
