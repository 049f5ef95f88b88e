package config

import (
	"bytes"
	"errors"
	"fmt"
	"regexp"
	"strings"
	"unicode"
	"unicode/utf8"

	"go.yaml.in/yaml/v3"
)

// parseYAML parses a file into the map that Viper takes. Scalars that YAML would reinterpret (010,
// 1e3, 2026-01-01) stay strings, so that each key parses them by its own type.
func parseYAML(text []byte) (map[string]any, error) {
	var document yaml.Node
	if err := yaml.Unmarshal(text, &document); err != nil {
		return nil, explainYAMLError(text, err)
	}
	if document.Kind == 0 { // the file is empty or has only comments
		return nil, nil
	}
	if err := preserveScalars(&document); err != nil {
		return nil, err
	}
	var all map[string]any
	if err := document.Decode(&all); err != nil {
		return nil, explainYAMLError(text, err)
	}
	return all, nil
}

// preserveScalars tags the scalars under n as strings if decoding would change their text. It fails
// if an unquoted value contains a non-ASCII space.
func preserveScalars(n *yaml.Node) error {
	if odd := indexUnicodeSpace(n.Value); odd >= 0 && n.Style == 0 {
		return unicodeSpaceError(n.Line, n.Value[odd:])
	}
	var value any
	switch n.ShortTag() {
	case "!!int", "!!float", "!!bool", "!!timestamp":
		if n.Kind == yaml.ScalarNode && (n.Decode(&value) != nil || fmt.Sprint(value) != n.Value) {
			n.Tag = "!!str"
		}
	}
	for _, part := range n.Content {
		if err := preserveScalars(part); err != nil {
			return err
		}
	}
	return nil
}

// indexUnicodeSpace returns the index of the first non-ASCII space or zero-width character, which
// YAML does not treat as white space, or -1.
func indexUnicodeSpace(text string) int {
	return strings.IndexFunc(text, func(r rune) bool {
		return r > '~' && unicode.IsSpace(r) || r == '\u200b' || r == '\u2060' || r == '\ufeff'
	})
}

func unicodeSpaceError(line int, text string) error {
	r, _ := utf8.DecodeRuneInString(text)
	return fmt.Errorf("line %d contains an invisible or non-ASCII space character (%U): type a space, or put the value in quotes", line, r)
}

var (
	iniSectionPattern = regexp.MustCompile(`(?m)^\[(databases|pgbouncer|users|peers)\]`)
	assignmentPattern = regexp.MustCompile(`^\s*[A-Za-z_.]+\s*=`)
)

// explainYAMLError returns a clearer error than the YAML parser's if the text has a common mistake.
// Otherwise it returns the parser's error.
func explainYAMLError(text []byte, err error) error {
	if bytes.HasPrefix(text, []byte{0xff, 0xfe}) || bytes.HasPrefix(text, []byte{0xfe, 0xff}) {
		return err // the parser accepts UTF-16, which the checks below cannot read
	}
	if iniSectionPattern.Match(text) {
		return errors.New("this is a PgBouncer configuration: convert it with `lsnproxy convert FILE`")
	}
	for i, line := range strings.Split(string(text), "\n") {
		said, _, _ := strings.Cut(line, " #")
		odd := indexUnicodeSpace(said)
		switch {
		case !utf8.ValidString(line):
			return fmt.Errorf("line %d is not in UTF-8: save the file in that encoding", i+1)
		case strings.HasPrefix(strings.TrimLeft(line, " "), "\t"):
			return fmt.Errorf("line %d is indented with a tab: use spaces", i+1)
		case odd >= 0 && !strings.HasPrefix(said, "#") && (i > 0 || odd > 0): // a byte-order mark is fine
			return unicodeSpaceError(i+1, said[odd:])
		case strings.HasPrefix(line, "```"):
			return fmt.Errorf("line %d is a Markdown code fence: remove it", i+1)
		case assignmentPattern.MatchString(line):
			return fmt.Errorf("line %d: write KEY: VALUE, with a colon", i+1)
		}
	}
	return err
}
