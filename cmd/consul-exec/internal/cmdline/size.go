package cmdline

import (
	"errors"
	"math"
	"regexp"
	"strconv"
	"strings"
)

var sizePattern = regexp.MustCompile(`^(-?[0-9]+) ?([A-Za-z]*)$`)

// sizeUnits maps the units of a size, in lower case, to their number of bytes. As for head -c, K is
// 1024 bytes and KB is 1000.
var sizeUnits = map[string]int64{
	"": 1, "b": 1,
	"k": 1 << 10, "kib": 1 << 10, "kb": 1e3,
	"m": 1 << 20, "mib": 1 << 20, "mb": 1e6,
	"g": 1 << 30, "gib": 1 << 30, "gb": 1e9,
	"t": 1 << 40, "tib": 1 << 40, "tb": 1e12,
}

// parseSize parses a positive number of bytes, such as 4096, 64K or 10MB.
func parseSize(value string) (int64, error) {
	errSyntax := errors.New("want a whole number of bytes with an optional unit, such as 4096, 64K or 10MB")

	match := sizePattern.FindStringSubmatch(value)
	if match == nil {
		return 0, errSyntax
	}
	unit, isKnown := sizeUnits[strings.ToLower(match[2])]
	if !isKnown {
		return 0, errSyntax
	}

	// The only possible error is a number out of range. n then has the number's sign.
	n, err := strconv.ParseInt(match[1], 10, 64)
	if n <= 0 {
		return 0, errors.New("want at least 1 byte; for no limit, leave the flag out")
	}
	if err != nil || n > math.MaxInt64/unit {
		return 0, errors.New("is too large; for no limit, leave the flag out")
	}
	return n * unit, nil
}
