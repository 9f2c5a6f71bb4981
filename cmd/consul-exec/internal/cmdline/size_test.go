package cmdline

import (
	"math"
	"testing"
)

func TestMaxOutputTakesBytesAndUnits(t *testing.T) {
	sizes := map[string]int64{
		"1": 1, "010": 10, "512B": 512, "64K": 65536, "64k": 65536, "64 KiB": 65536, "64kB": 64000,
		"10MB": 10_000_000, "1MiB": 1 << 20, "2G": 2 << 30, "9223372036854775807": math.MaxInt64,
	}
	for value, want := range sizes {
		cfg, err := Parse([]string{"-max-output=" + value, "x"}, nil)
		if err != nil || cfg.MaxOutput != want {
			t.Errorf("-max-output=%s: got %d and the error %v, want %d", value, cfg.MaxOutput, err, want)
		}
	}
}

func TestBadSizesAreRefused(t *testing.T) {
	checkRefusals(t, map[string]string{
		"-max-output=0 x":                     "at least 1 byte",
		"-max-output=-1K x":                   "at least 1 byte",
		"-max-output=-99999999999999999999 x": "at least 1 byte",
		"-max-output=9223372036854775808 x":   "too large",
		"-max-output=8388608T x":              "too large",
		"-max-output=1.5M x":                  "whole number…64K",
		"-max-output=1,5M x":                  "whole number",
		"-max-output=10X x":                   "whole number",
		"-max-output=MB x":                    "whole number",
		"-max-output= x":                      "is empty",
	})
}
