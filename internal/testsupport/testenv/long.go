//go:build long

package testenv

func init() {
	isLong = true
}
