package rejoin

import (
	"regexp"
	"slices"
	"strings"
)

// locatingOption matches -D, -c and a long option, after any flags that take no value.
var locatingOption = regexp.MustCompile(`(?s)^-([bEeFijlnOPsT]*)([Dc-])(.*)$`)

// parsePostmasterOpts parses postmaster.opts, which holds the program and then each argument in double
// quotes. It returns the -D directory, the config_file value and the remaining arguments. It omits the
// arguments of a start by pg_upgrade, with which no client could connect.
func parsePostmasterOpts(text string) (dir, file string, rest []string) {
	all := splitPostmasterOpts(text)
	for i := 0; i < len(all); i++ {
		first, m := i, locatingOption.FindStringSubmatch(all[i])
		if m == nil {
			rest = append(rest, all[i])
			continue
		}
		flags, letter, argument := m[1], m[2], m[3]
		if argument == "" && letter != "-" && i+1 < len(all) {
			i++
			argument = all[i]
		}
		switch name, value, _ := strings.Cut(argument, "="); {
		case letter == "D":
			dir = argument
		case normalizeSettingName(name) == "config_file":
			file = value
		default:
			rest = append(rest, all[first:i+1]...)
			continue
		}
		if flags != "" {
			rest = append(rest, "-"+flags)
		}
	}
	if slices.Contains(rest, "-b") {
		rest = nil
	}
	return dir, file, rest
}

func normalizeSettingName(name string) string {
	return strings.ReplaceAll(strings.ToLower(name), "-", "_")
}

// splitPostmasterOpts returns the arguments in postmaster.opts, where quotes inside them are not escaped. The server
// takes only options, so a piece that is neither one nor the value of one continues the previous argument.
func splitPostmasterOpts(text string) (args []string) {
	const separator = `" "`
	_, text, found := strings.Cut(strings.TrimSpace(text), ` "`)
	if !found {
		return nil
	}
	for piece := range strings.SplitSeq(strings.TrimSuffix(text, `"`), separator) {
		if last := len(args) - 1; last >= 0 && !strings.HasPrefix(piece, "-") && !shortOptions.MatchString(args[last]) {
			args[last] += separator + piece
		} else {
			args = append(args, piece)
		}
	}
	return args
}

var shortOptions = regexp.MustCompile(`^-[a-zA-Z]+$`)
