package pgbouncer

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"unicode/utf16"
	"unicode/utf8"
)

// Config is the content of a pgbouncer.ini and the files that it includes. If a setting or entry
// appears twice, the last one applies.
type Config struct {
	Settings  map[string]string // the [pgbouncer] section
	Databases []Entry
	Users     []Entry
	Peers     int // number of entries in [peers]
}

// Entry is one database or user with its parameters.
type Entry struct {
	Name       string
	Parameters map[string]string
}

// maxIncludes is the maximum nesting depth of included files.
const maxIncludes = 10

// Parse parses a pgbouncer.ini. It calls include to read the files named by %include.
func Parse(text []byte, include func(name string) ([]byte, error)) (*Config, error) {
	p := parser{config: Config{Settings: make(map[string]string)}, include: include}
	if err := p.parseFile(text); err != nil {
		return nil, err
	}
	if !p.hasMain {
		return nil, errors.New("the section [pgbouncer] is missing")
	}
	return &p.config, nil
}

type parser struct {
	config  Config
	section string
	hasMain bool
	include func(string) ([]byte, error)
	depth   int
}

// parseFile parses one file. An included file continues in the current section.
func (p *parser) parseFile(text []byte) error {
	for i, line := range strings.Split(normalizeText(text), "\n") {
		if err := p.parseLine(strings.TrimRight(strings.TrimLeft(line, indentation), blanks)); err != nil {
			return fmt.Errorf("line %d: %w", i+1, err)
		}
	}
	return nil
}

// blanks are the characters that C's isspace accepts, except the newline.
const blanks = " \t\v\f\r"

// indentation is the set of blanks plus the no-break space, which appears in text copied from web
// pages. A no-break space is skipped only where PgBouncer would report a syntax error; inside a
// value it is kept.
const indentation = blanks + "\u00a0"

// withoutDefault are the settings that have no default value in PgBouncer.
var withoutDefault = []string{
	"auth_dbname", "auth_file", "auth_ident_file", "auth_ldap_options", "auth_user",
	"client_tls13_ciphers", "server_tls13_ciphers", "conffile", "service_name", "user", "verbose",
}

// beginMainSection begins a [pgbouncer] section. PgBouncer applies its defaults at every such header, so
// a second one, often in an included file, discards the earlier settings that have a default.
func (p *parser) beginMainSection() {
	p.hasMain = true
	maps.DeleteFunc(p.config.Settings, func(key, _ string) bool { return !slices.Contains(withoutDefault, key) })
}

// parseLine parses one line. Only a whole line can be a comment: elsewhere ; and # are part of a
// value.
func (p *parser) parseLine(line string) error {
	switch {
	case line == "" || line[0] == '#' || line[0] == ';':
		return nil
	case !utf8.ValidString(line) || strings.ContainsRune(line, 0):
		return errors.New("invalid UTF-8 text: save the file in that encoding")
	case line[0] == '[':
		name, rest, ok := strings.Cut(line[1:], "]")
		if !ok {
			return errors.New("the section name has no closing bracket")
		}
		p.section = name
		switch name {
		case "pgbouncer":
			p.beginMainSection()
		case "databases", "users", "peers":
		default:
			return fmt.Errorf("PgBouncer has no section %q", name)
		}
		return p.parseLine(strings.TrimLeft(rest, indentation))
	case strings.HasPrefix(line, "%include"):
		return p.parseInclude(strings.Trim(line[len("%include"):], blanks))
	}
	key, rest, err := cutKey(line)
	if err != nil {
		return err
	}
	value, ok := strings.CutPrefix(strings.TrimLeft(rest, indentation), "=")
	if !ok {
		return fmt.Errorf("want key = value, not %q", key)
	}
	return p.setValue(key, strings.TrimLeft(value, " \t"))
}

func (p *parser) parseInclude(name string) error {
	if p.depth == maxIncludes {
		return errors.New("too many files are nested by includes")
	}
	text, err := p.include(name)
	if err != nil {
		return err
	}
	p.depth++
	defer func() { p.depth-- }()
	if err := p.parseFile(text); err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}
	return nil
}

// cutKey splits off the key at the start of a line. A key consists of letters, digits and _.-*, or
// is quoted.
func cutKey(line string) (key, rest string, err error) {
	if line[0] != '"' && line[0] != '\'' {
		end := strings.IndexFunc(line, func(r rune) bool {
			return !(r >= 'a' && r <= 'z' || r >= 'A' && r <= 'Z' || r >= '0' && r <= '9' || strings.ContainsRune("_.-*", r))
		})
		if end < 0 {
			end = len(line)
		}
		if end == 0 {
			return "", "", errors.New("a key must consist of letters, digits, _, . and -, or be in double quotes")
		}
		return line[:end], line[end:], nil
	}
	return cutQuoted(line[1:], line[0])
}

// cutQuoted splits text at the closing quote. A doubled quote stands for one quote character.
func cutQuoted(text string, quote byte) (value, rest string, err error) {
	for i := 0; i < len(text); i++ {
		switch {
		case text[i] != quote:
		case i+1 < len(text) && text[i+1] == quote:
			i++
		default:
			one := string(quote)
			return strings.ReplaceAll(text[:i], one+one, one), text[i+1:], nil
		}
	}
	return "", "", errors.New("unterminated quoted string")
}

func (p *parser) setValue(key, value string) (err error) {
	switch p.section {
	case "pgbouncer": // PgBouncer itself rejects upper-case keys
		p.config.Settings[strings.ToLower(key)] = value
	case "databases":
		p.config.Databases, err = putEntry(p.config.Databases, key, value)
	case "users":
		p.config.Users, err = putEntry(p.config.Users, key, value)
	case "peers":
		p.config.Peers++
	default:
		return fmt.Errorf("%s is outside any section", key)
	}
	return err
}

// Unquote removes the white space and the quotes around a value. PgBouncer keeps quotes as part of
// the value. So Unquote is used only for keywords and numbers, for which PgBouncer would reject
// quotes.
func Unquote(value string) string {
	value = strings.Trim(value, indentation)
	if n := len(value); n > 1 && value[0] == value[n-1] && (value[0] == '"' || value[0] == '\'') {
		return value[1 : n-1]
	}
	return value
}

// putEntry parses an entry's parameters, and replaces the entry of that name or appends a new one.
func putEntry(all []Entry, name, value string) ([]Entry, error) {
	parameters, err := parseParameters(Unquote(value))
	if err != nil {
		return all, fmt.Errorf("%s: %w", name, err)
	}
	i := slices.IndexFunc(all, func(e Entry) bool { return e.Name == name })
	if i < 0 {
		return append(all, Entry{name, parameters}), nil
	}
	// PgBouncer keeps the forced user of the earlier entry. It stores the wildcard as text.
	if earlier := all[i].Parameters; name != "*" && parameters["user"] == "" && earlier["user"] != "" {
		parameters["user"] = earlier["user"]
		delete(parameters, "password")
		if password := earlier["password"]; password != "" {
			parameters["password"] = password
		}
	}
	all[i].Parameters = parameters
	return all, nil
}

// parseParameters parses key=value pairs. A value may be in single quotes, inside which a quote is
// doubled.
func parseParameters(text string) (map[string]string, error) {
	all := make(map[string]string)
	for text = strings.TrimLeft(text, blanks); text != ""; text = strings.TrimLeft(text, blanks) {
		key, rest, ok := strings.Cut(text, "=")
		switch key = strings.ToLower(strings.TrimRight(key, blanks)); {
		case text[0] == '#' || text[0] == ';':
			return nil, errors.New("a comment needs a line of its own")
		case !ok || key == "" || strings.ContainsAny(key, blanks):
			return nil, errors.New("want key=value pairs; put a value that contains spaces in single quotes")
		}
		value := ""
		if rest = strings.TrimLeft(rest, blanks); strings.HasPrefix(rest, "'") {
			var err error
			if value, rest, err = cutQuoted(rest[1:], '\''); err != nil {
				return nil, fmt.Errorf("%s: %w", key, err)
			}
			if rest != "" && !strings.ContainsRune(blanks, rune(rest[0])) {
				return nil, fmt.Errorf("%s: want white space after the quoted string", key)
			}
		} else {
			value, rest, _ = strings.Cut(rest, " ")
		}
		if value == "" {
			return nil, fmt.Errorf("%s has no value", key)
		}
		all[key], text = value, rest
	}
	return all, nil
}

// normalizeText removes a byte order mark, and converts UTF-16 to UTF-8. A CR ends a line only in a
// file without LF: elsewhere PgBouncer reads the CR as part of the comment or value.
func normalizeText(text []byte) string {
	switch {
	case bytes.HasPrefix(text, []byte{0xef, 0xbb, 0xbf}):
		text = text[3:]
	case bytes.HasPrefix(text, []byte{0xff, 0xfe}):
		text = decodeUTF16(text[2:], binary.LittleEndian)
	case bytes.HasPrefix(text, []byte{0xfe, 0xff}):
		text = decodeUTF16(text[2:], binary.BigEndian)
	}
	if !bytes.ContainsRune(text, '\n') {
		return strings.ReplaceAll(string(text), "\r", "\n")
	}
	return string(text)
}

func decodeUTF16(text []byte, order binary.ByteOrder) []byte {
	units := make([]uint16, len(text)/2)
	for i := range units {
		units[i] = order.Uint16(text[2*i:])
	}
	return []byte(string(utf16.Decode(units)))
}
