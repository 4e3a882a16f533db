package protocol

import (
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"time"
)

// days matches the days at the beginning of a duration, such as 3d or 1d12h.
var days = regexp.MustCompile(`^(\d+(?:\.\d+)?)d`)

// ParseDuration is time.ParseDuration, and also takes days of 24 hours.
func ParseDuration(text string) (time.Duration, error) {
	d, err := time.ParseDuration(days.ReplaceAllStringFunc(text, func(found string) string {
		n, _ := strconv.ParseFloat(strings.TrimSuffix(found, "d"), 64) // if it is too large, so are the hours
		return strconv.FormatFloat(24*n, 'f', -1, 64) + "h"
	}))
	if err != nil {
		return 0, fmt.Errorf("expected duration but got %q: use a number with ms, s, m, h or d, such as 30s or 3d", text)
	}
	return d, nil
}
