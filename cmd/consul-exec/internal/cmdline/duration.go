package cmdline

import (
	"errors"
	"fmt"
	"regexp"
	"strconv"
	"time"
)

var (
	numberPattern = regexp.MustCompile(`^[0-9]+(\.[0-9]+)?$`)
	daysPattern   = regexp.MustCompile(`^([0-9]{1,4}) ?(d|days?)$`)
)

// parseDuration is like [time.ParseDuration], but its errors tell the user what to write instead.
func parseDuration(value string) (time.Duration, error) {
	d, err := time.ParseDuration(value)
	if err == nil {
		return d, nil
	}

	if numberPattern.MatchString(value) {
		return 0, fmt.Errorf("needs a unit: write %[1]ss, %[1]sm or %[1]sh", value)
	}
	if match := daysPattern.FindStringSubmatch(value); match != nil {
		days, _ := strconv.Atoi(match[1]) // daysPattern guarantees a valid number
		return 0, fmt.Errorf("the largest unit is h: write %dh", 24*days)
	}
	return 0, errors.New("want a time with the units ms, s, m or h, such as 90s or 1h30m")
}
