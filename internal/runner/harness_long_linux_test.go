//go:build long

package runner

func init() {
	testsAllShells = true
}
