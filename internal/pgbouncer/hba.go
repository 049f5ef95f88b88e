package pgbouncer

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// HBALine is a line of an auth_hba_file.
type HBALine struct {
	Number int
	// Ignored is the reason why the line matches no ordinary connection in any version of
	// PgBouncer. If it is set, the fields below are incomplete.
	Ignored string

	Type      string // local, host, hostssl or hostnossl
	Databases []Token
	Users     []Token
	Network   netip.Prefix // not valid for local
	Method    string
}

// Token is a name or a keyword. A quoted token is never a keyword.
type Token struct {
	Text   string
	Quoted bool
}

func (t Token) isKeyword(keywords ...string) bool {
	return !t.Quoted && slices.Contains(keywords, t.Text)
}

// ignoredError is the reason why PgBouncer skips a line or never matches it.
type ignoredError string

func (e ignoredError) Error() string { return string(e) }

// ParseHBA reads an auth_hba_file. Unlike PostgreSQL, PgBouncer skips the lines that it does not
// support. It is an error if the effect of a line depends on the version of PgBouncer, or if
// HBALine cannot express it.
func ParseHBA(file string, read func(name string) ([]byte, error)) ([]HBALine, error) {
	text, err := read(file)
	if err != nil {
		return nil, err
	}
	var all []HBALine
	for i, line := range strings.Split(string(text), "\n") {
		p := hbaParser{tokens: tokenize(line), file: file, read: read}
		if len(p.tokens) == 0 {
			continue
		}
		l, err := p.parseLine()
		if reason, ok := errors.AsType[ignoredError](err); ok {
			l.Ignored = string(reason)
		} else if err != nil {
			return nil, fmt.Errorf("line %d: %w", i+1, err)
		}
		l.Number = i + 1
		all = append(all, l)
	}
	return all, nil
}

// hbaToken matches a comment, a quoted name, a word, a comma, or a quote that is not closed.
var hbaToken = regexp.MustCompile(`#.*|"(?:[^"]|"")*"|[^\s\v,#"]+|[,"]`)

func tokenize(line string) (all []Token) {
	for _, text := range hbaToken.FindAllString(line, -1) {
		switch {
		case text[0] == '#':
		case text[0] == '"' && len(text) > 1:
			all = append(all, Token{strings.ReplaceAll(text[1:len(text)-1], `""`, `"`), true})
		default:
			all = append(all, Token{Text: text})
		}
	}
	return all
}

// hbaParser reads one line of an hba file, or of a file that it includes with @.
type hbaParser struct {
	tokens []Token
	file   string
	read   func(string) ([]byte, error)
	depth  int
}

// next consumes a token. It returns the zero Token at the end of the line.
func (p *hbaParser) next() (t Token) {
	if len(p.tokens) > 0 {
		t, p.tokens = p.tokens[0], p.tokens[1:]
	}
	return t
}

func (p *hbaParser) parseLine() (l HBALine, err error) {
	kind := p.next()
	if !kind.isKeyword("local", "host", "hostssl", "hostnossl") {
		return l, ignoredError(fmt.Sprintf("it does not support the connection type %q", kind.Text))
	}
	l.Type = kind.Text
	l.Databases, err = p.parseNames()
	if err != nil {
		return l, err
	}
	l.Users, err = p.parseNames()
	if err != nil {
		return l, err
	}
	isReplication := func(t Token) bool { return t.isKeyword("replication") }
	if !slices.ContainsFunc(l.Databases, func(t Token) bool { return !isReplication(t) }) {
		return l, ignoredError("it applies to replication connections only")
	}
	if l.Type != "local" {
		l.Network, err = p.parseNetwork()
		if err != nil {
			return l, err
		}
	}
	method, option := p.next(), p.next()
	l.Method = method.Text
	switch {
	case method.isKeyword("ldap"):
		return l, errors.New("the method ldap is not supported")
	case !method.isKeyword("trust", "reject", "md5", "password", "peer", "cert", "scram-sha-256"):
		return l, ignoredError(fmt.Sprintf("it does not support the method %q", method.Text))
	case strings.HasPrefix(option.Text, "map="):
		return l, errors.New("map= cannot be converted: remove it and set users[].certificates or users[].system_users afterwards")
	case option != Token{}:
		return l, ignoredError("it does not support options after the method")
	case slices.ContainsFunc(slices.Concat(l.Databases, l.Users), isReplication):
		return l, errors.New("older versions of PgBouncer skip a line with the keyword replication and newer ones apply it: remove the keyword or the line")
	}
	return l, nil
}

// parseNames reads a comma-separated list and expands @file.
func (p *hbaParser) parseNames() (all []Token, err error) {
	for {
		switch t := p.next(); {
		case t.isKeyword("", ",", `"`):
			return nil, ignoredError("a name is missing")
		case t.isKeyword("samerole", "samegroup"), !t.Quoted && t.Text[0] == '+':
			return nil, ignoredError(fmt.Sprintf("it does not support role membership (%q)", t.Text))
		case !t.Quoted && t.Text[0] == '@':
			included, err := p.parseNamesFile(t.Text[1:])
			if err != nil {
				return nil, err
			}
			all = append(all, included...)
		default:
			all = append(all, t)
		}
		if len(p.tokens) == 0 || !p.tokens[0].isKeyword(",") {
			return all, nil
		}
		p.next()
	}
}

// parseNamesFile reads one list from each line. For PgBouncer an empty line or a comment in such a
// file is an error, which makes it skip the hba line.
func (p *hbaParser) parseNamesFile(file string) (all []Token, err error) {
	if p.depth == maxIncludes {
		return nil, errors.New("too many files are nested by includes")
	}
	if !filepath.IsAbs(file) {
		file = filepath.Join(filepath.Dir(p.file), file)
	}
	text, err := p.read(file)
	if err != nil {
		return nil, err
	}
	for line := range strings.Lines(string(text)) {
		inner := hbaParser{tokens: tokenize(line), file: file, read: p.read, depth: p.depth + 1}
		names, err := inner.parseNames()
		if err != nil {
			return nil, err
		}
		all = append(all, names...)
	}
	if len(all) == 0 {
		return nil, ignoredError("an included list of names is empty")
	}
	return all, nil
}

// parseNetwork reads ADDRESS/BITS or ADDRESS MASK.
func (p *hbaParser) parseNetwork() (none netip.Prefix, err error) {
	t := p.next()
	if t.isKeyword("all") {
		return none, errors.New("older versions of PgBouncer skip a line with the address all and newer ones apply it: " +
			"write one line for 0.0.0.0/0 and one for ::/0, or remove the line")
	}
	text, length, hasLength := strings.Cut(t.Text, "/")
	address, err := netip.ParseAddr(text)
	if err != nil || t.Quoted || address.Zone() != "" {
		return none, ignoredError(fmt.Sprintf("it does not support the address %q", t.Text))
	}
	bits, err := strconv.Atoi(length)
	if !hasLength {
		t = p.next()
		mask, err := netip.ParseAddr(t.Text)
		if err != nil || t.Quoted || mask.BitLen() != address.BitLen() {
			return none, ignoredError("the address has no valid mask")
		}
		var size int
		if bits, size = net.IPMask(mask.AsSlice()).Size(); size == 0 {
			return none, fmt.Errorf("the mask %s is not contiguous", mask)
		}
	} else if err != nil {
		return none, fmt.Errorf("want a prefix length after the slash in %q", t.Text)
	}
	network := netip.PrefixFrom(address, bits)
	switch {
	case !network.IsValid():
		return none, ignoredError("the prefix length is out of range")
	case network.Masked() != network:
		return none, ignoredError(fmt.Sprintf("%s has bits set outside its mask and matches no address", network))
	case address.Is4In6():
		return none, ignoredError("no client has an IPv4-mapped address")
	}
	return network, nil
}
