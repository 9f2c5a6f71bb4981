//go:build race

package testenv

func init() {
	hasRaceDetector = true
}
