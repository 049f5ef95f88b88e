package variable

import (
	"strings"

	"github.com/lsnproxy/lsnproxy/wire"
)

// ExtractFromStartup separates the proxy's variables from the other startup parameters, which go to the
// servers. It finds them both as parameters and inside "options", after -c or --.
func ExtractFromStartup(params []wire.Param) (rest, ours []wire.Param) {
	for _, p := range params {
		if name, ok := CutPrefix(p.Name); ok {
			ours = append(ours, wire.Param{Name: name, Value: p.Value})
			continue
		}
		if p.Name == "options" {
			kept, taken := extractFromOptions(p.Value)
			if ours = append(ours, taken...); len(taken) > 0 {
				p.Value = kept
				if kept == "" {
					continue
				}
			}
		}
		rest = append(rest, p)
	}
	return rest, ours
}

// CutPrefix returns a setting's name in lower case without the prefix "lsnproxy.", and whether it had
// that prefix.
func CutPrefix(name string) (string, bool) {
	if len(name) <= len(Prefix) || !strings.EqualFold(name[:len(Prefix)], Prefix) {
		return "", false
	}
	return strings.ToLower(name[len(Prefix):]), true
}

// extractFromOptions removes the proxy's variables from the startup parameter "options", and
// returns them separately.
func extractFromOptions(text string) (rest string, ours []wire.Param) {
	words := SplitOptions(text)
	var kept []string
	for i := 0; i < len(words); i++ {
		word := words[i]
		setting, long := strings.CutPrefix(word, "--")
		if !long {
			var short bool
			if setting, short = strings.CutPrefix(word, "-c"); !short {
				kept = append(kept, word)
				continue
			}
		}
		from := i
		if setting == "" && !long && i+1 < len(words) {
			i++
			setting = words[i]
		}
		name, value, _ := strings.Cut(setting, "=")
		if name, ok := CutPrefix(strings.ReplaceAll(name, "-", "_")); ok {
			ours = append(ours, wire.Param{Name: name, Value: value})
			continue
		}
		kept = append(kept, words[from:i+1]...)
	}
	for i, word := range kept {
		kept[i] = optionEscapes.Replace(word)
	}
	return strings.Join(kept, " "), ours
}

var optionEscapes = strings.NewReplacer(`\`, `\\`, " ", `\ `, "\t", "\\\t", "\n", "\\\n", "\v", "\\\v", "\f", "\\\f", "\r", "\\\r")

// SplitOptions splits text at white space, as pg_split_opts in utils/init/postinit.c does. A
// backslash escapes the next character.
func SplitOptions(text string) []string {
	var words []string
	var word []byte
	begun := false
	for i := 0; i < len(text); i++ {
		c := text[i]
		switch {
		case c == '\\' && i+1 < len(text):
			i++
			word, begun = append(word, text[i]), true
		case c == '\\':
		case c == ' ' || c >= '\t' && c <= '\r':
			if begun {
				words = append(words, string(word))
			}
			word, begun = word[:0], false
		default:
			word, begun = append(word, c), true
		}
	}
	if begun {
		words = append(words, string(word))
	}
	return words
}
