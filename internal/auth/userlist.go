package auth

import (
	"fmt"
	"strings"

	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"
)

// ParseUserlist parses PgBouncer's userlist.txt into a map from role to password. Each line has a
// role and a password in double quotes; a quote within them is doubled. Text between and after the
// two is ignored, as are lines that begin with ; or #. The passwords are input for ParseVerifier,
// and an empty one means that the role has no password.
func ParseUserlist(data []byte) (map[string]string, error) {
	text, err := decodeText(data)
	if err != nil {
		return nil, err
	}
	lines := strings.NewReplacer("\r\n", "\n", "\r", "\n").Replace(text)
	users := make(map[string]string)
	for i, line := range strings.Split(lines, "\n") {
		line = strings.TrimSpace(line)
		if line == "" || line[0] == ';' || line[0] == '#' {
			continue
		}
		user, rest, ok := cutQuoted(line)
		_, rest, _ = strings.Cut(rest, `"`)
		password, _, closed := cutQuoted(`"` + rest)
		if !ok || !closed {
			return nil, fmt.Errorf(`line %d: a role and its password are expected, each in double quotes: "role" "password"`, i+1)
		}
		users[user] = password
	}
	return users, nil
}

// decodeText returns a file's text. Editors on Windows begin a file with a byte order mark, or
// write it in UTF-16.
func decodeText(data []byte) (string, error) {
	text, _, err := transform.Bytes(unicode.BOMOverride(transform.Nop), data)
	return string(text), err
}

// cutQuoted returns the double-quoted value at the start of text and the text after it. ok is false
// if an opening or closing quote is missing.
func cutQuoted(text string) (value, rest string, ok bool) {
	if !strings.HasPrefix(text, `"`) {
		return "", "", false
	}
	for i := 1; i < len(text); i++ {
		switch {
		case text[i] != '"':
		case strings.HasPrefix(text[i+1:], `"`):
			i++
		default:
			return strings.ReplaceAll(text[1:i], `""`, `"`), text[i+1:], true
		}
	}
	return "", "", false
}
