package config

import (
	"fmt"
	"reflect"
	"strconv"
	"strings"
	"time"
)

// Command is a program and its arguments. Unlike other lists, a single value is not split at
// commas.
type Command []string

// expandLists converts single values to lists wherever a key expects a list. prefix is the key path
// of section.
func expandLists(section map[string]any, prefix string) map[string]any {
	for name, value := range section {
		path := prefix + strings.ToLower(name)
		t := keyTypes[path]
		switch {
		case t == nil || value == nil:
		case t.Kind() == reflect.Slice:
			list, ok := asList(t, value).([]any)
			for _, element := range list {
				if within, is := element.(map[string]any); is {
					expandLists(within, path+"[].")
				}
			}
			if ok {
				section[name] = list
			}
		case t.Kind() == reflect.Struct:
			if within, is := value.(map[string]any); is {
				expandLists(within, path+".")
			}
		}
	}
	return section
}

// asList converts a single value to a list if t is a slice type. A string for a list of strings is
// split at commas.
func asList(t reflect.Type, value any) any {
	if _, already := value.([]any); already || t.Kind() != reflect.Slice {
		return value
	}
	text, ok := value.(string)
	switch {
	case t == reflect.TypeFor[Command]() && strings.Contains(text, " "):
		return value // a command is not split, because that would need shell quoting rules; decoding rejects the value later
	case !ok || t == reflect.TypeFor[Command]() || t.Elem().Kind() != reflect.String:
		return []any{value}
	}
	list := []any{}
	for part := range strings.SplitSeq(text, ",") {
		if part = strings.TrimSpace(part); part != "" {
			list = append(list, part)
		}
	}
	return list
}

// parseInt parses an integer, which may be written like 1e3. It rejects a leading 0, which could
// mean octal or decimal.
func parseInt(text string) (int, error) {
	digits := strings.TrimLeft(text, "+-")
	if len(digits) > 1 && digits[0] == '0' && digits[1] >= '0' && digits[1] <= '9' {
		return 0, fmt.Errorf("want an integer without a leading 0, not %q", text)
	}
	if n, err := strconv.ParseInt(text, 0, 0); err == nil { // also accepts 0x10 and 1_000
		return int(n), nil
	}
	if n, err := strconv.ParseFloat(text, 64); err == nil && n == float64(int32(n)) {
		return int(n), nil
	}
	return 0, fmt.Errorf("want an integer, not %q", text)
}

// parseBool parses a boolean. Like PostgreSQL it accepts on, off, yes and no.
func parseBool(text string) (bool, error) {
	switch strings.ToLower(text) {
	case "on", "yes", "y":
		return true, nil
	case "off", "no", "n":
		return false, nil
	}
	b, err := strconv.ParseBool(text)
	if err != nil {
		return false, fmt.Errorf("want true or false, not %q", text)
	}
	return b, nil
}

// timeUnits are PostgreSQL's ("Parameter Names and Values" in the manual).
var timeUnits = []struct {
	name string
	unit time.Duration
}{{"us", time.Microsecond}, {"ms", time.Millisecond}, {"min", time.Minute}, {"s", time.Second}, {"h", time.Hour}, {"d", 24 * time.Hour}}

// parseDuration parses a duration in PostgreSQL's syntax (30min, 1.5 h) or Go's (1h30m). Only 0 may
// omit the unit.
func parseDuration(text string) (time.Duration, error) {
	text = strings.TrimSpace(text)
	for _, u := range timeUnits {
		number, ok := strings.CutSuffix(text, u.name)
		if !ok {
			continue
		}
		n, err := strconv.ParseFloat(strings.TrimSpace(number), 64)
		if d := n * float64(u.unit); err == nil && d > -1<<63 && d < 1<<63 {
			return time.Duration(d), nil
		}
	}
	if d, err := time.ParseDuration(text); err == nil {
		return d, nil
	}
	return 0, fmt.Errorf("want a duration with a unit, like 50ms, 10s, 30min or 1d, not %q", text)
}
