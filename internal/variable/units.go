package variable

import (
	"fmt"
	"strconv"
	"strings"
	"time"
)

// parseBool parses a Boolean as PostgreSQL does, except that it accepts no abbreviations.
func parseBool(text string) (bool, error) {
	switch strings.ToLower(text) {
	case "on", "true", "yes", "1":
		return true, nil
	case "off", "false", "no", "0":
		return false, nil
	}
	return false, fmt.Errorf("must be on or off")
}

// formatTime formats a duration in whole seconds or milliseconds if possible, and otherwise in
// microseconds.
func formatTime(d time.Duration) string {
	switch {
	case d == 0:
		return "0"
	case d%time.Second == 0:
		return strconv.FormatInt(int64(d/time.Second), 10) + "s"
	case d%time.Millisecond == 0:
		return strconv.FormatInt(int64(d/time.Millisecond), 10) + "ms"
	default:
		return strconv.FormatFloat(float64(d)/float64(time.Microsecond), 'f', -1, 64) + "us"
	}
}

// parseStaleness parses a time, a size, or both separated by a comma.
func parseStaleness(text string) (age time.Duration, bytes uint64, err error) {
	for part := range strings.SplitSeq(text, ",") {
		part = strings.TrimSpace(part)
		if d, err := parseTime(part); err == nil && age == 0 {
			age = max(d, 1) // at least 1, because 0 means no limit
			continue
		}
		n, ok := parseWithUnit(part, sizeUnits)
		if !ok || bytes != 0 {
			return 0, 0, fmt.Errorf("must be a time such as 500ms, a size such as 16MB, or both separated by a comma")
		}
		bytes = max(uint64(n), 1)
	}
	return age, bytes, nil
}

// parseTime parses a time with one of PostgreSQL's units ("Parameter Names and Values" in the
// manual).
func parseTime(text string) (time.Duration, error) {
	if n, ok := parseWithUnit(text, timeUnits); ok {
		return time.Duration(n), nil
	}
	return 0, fmt.Errorf("must be a time with a unit: us, ms, s, min, h or d, such as 50ms")
}

type unit struct {
	name string
	size float64
}

// Units are matched as suffixes in this order, so "ms" must come before "s", and "kB" before "B".
var (
	timeUnits = []unit{
		{"us", float64(time.Microsecond)},
		{"ms", float64(time.Millisecond)},
		{"min", float64(time.Minute)},
		{"s", float64(time.Second)},
		{"h", float64(time.Hour)},
		{"d", 24 * float64(time.Hour)},
	}
	sizeUnits = []unit{{"kB", 1 << 10}, {"MB", 1 << 20}, {"GB", 1 << 30}, {"TB", 1 << 40}, {"B", 1}}
)

// parseWithUnit parses a number followed by one of the units. "0" needs no unit.
func parseWithUnit(text string, units []unit) (float64, bool) {
	if text == "0" {
		return 0, true
	}
	for _, u := range units {
		number, ok := strings.CutSuffix(text, u.name)
		if !ok {
			continue
		}
		n, err := strconv.ParseFloat(strings.TrimSpace(number), 64)
		return n * u.size, err == nil && n >= 0 && n*u.size < 1<<62
	}
	return 0, false
}
