package pgops

import (
	"cmp"
	"errors"
	"net"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// A failover stops a follower's WAL receiver by pointing primary_conninfo at a socket directory
// that does not exist. Clearing the setting would lose its other keywords, such as the password.
//
// The directory's name includes the epoch. A statement can take effect long after it was planned,
// for example if its proxy was frozen and another coordinator has taken over. So the target is
// detached in the current epoch just before its promotion, and pg_promote runs only if
// primary_conninfo still names that epoch.

// Conninfo is a libpq connection string as an ordered list of keywords ("Connection Strings" in the
// manual). It lets callers change the address and keep the user, password and certificates as the
// administrator wrote them.
type Conninfo []Keyword

// Keyword is one name=value pair of a connection string.
type Keyword struct{ Name, Value string }

// DetachedDir is a Unix socket directory that does not exist. Setting the host in a follower's
// primary_conninfo to a path under it stops the follower from receiving WAL.
const DetachedDir = "/nobody-chosen-by-lsnproxy"

// UnreachableHostForEpoch returns a host value for primary_conninfo that stops a follower from receiving WAL.
// It is a nonexistent socket directory whose name includes the given leader epoch.
func UnreachableHostForEpoch(epoch uint64) string {
	return DetachedDir + "/" + strconv.FormatUint(epoch, 10)
}

// ReceiverStoppedEpoch returns the leader epoch in which a proxy stopped the follower's WAL receiver, as
// encoded in the connection string's host. The second result is false if the host is not such a
// value.
func (c Conninfo) ReceiverStoppedEpoch() (epoch uint64, ok bool) {
	text, ok := strings.CutPrefix(c.Get("host"), DetachedDir+"/")
	epoch, err := strconv.ParseUint(text, 10, 64)
	return epoch, ok && err == nil
}

const whiteSpace = " \t\n\r"

// ParseConninfo parses a keyword/value string or a URI, like conninfo_parse and conninfo_uri_parse
// in PostgreSQL's fe-connect.c. With an error, it still returns the valid keywords of a keyword/value
// string: PostgreSQL accepts any text as primary_conninfo, and a repair must keep the user and the name.
// It also returns any sslmode that the text mentions and that demands TLS, so that a repair does not weaken it.
func ParseConninfo(text string) (Conninfo, error) {
	parse := parseKeywords
	if strings.HasPrefix(text, "postgres://") || strings.HasPrefix(text, "postgresql://") {
		parse = parseURI
	}
	c, err := parse(text)
	if m := demandForTLS.FindStringSubmatch(text); err != nil && c.Get("sslmode") == "" && m != nil {
		c = append(c, Keyword{"sslmode", m[1]})
	}
	return c, err
}

var demandForTLS = regexp.MustCompile(`sslmode\W*(verify-full|verify-ca|require)`)

func parseKeywords(text string) (c Conninfo, firstErr error) {
	for rest := strings.TrimLeft(text, whiteSpace); rest != ""; rest = strings.TrimLeft(rest, whiteSpace) {
		if k, after, err := parseKeyword(rest); err == nil {
			c, rest = append(c, k), after
		} else {
			firstErr = cmp.Or(firstErr, err)
			rest = strings.TrimLeftFunc(rest, func(r rune) bool { return !strings.ContainsRune(whiteSpace, r) })
		}
	}
	return c, firstErr
}

// parseKeyword parses the name=value pair with which text begins.
func parseKeyword(text string) (k Keyword, rest string, err error) {
	name, rest, ok := strings.Cut(text, "=")
	if k.Name = strings.TrimSpace(name); !ok || k.Name == "" || strings.ContainsAny(k.Name, whiteSpace+`'\`) {
		return Keyword{}, "", errors.New("primary_conninfo: a keyword without a value")
	}
	k.Value, rest, err = parseValue(strings.TrimLeft(rest, whiteSpace))
	return k, rest, err
}

// parseValue parses one value, which ends at white space or is in single quotes. A backslash
// escapes the next character.
func parseValue(text string) (value, rest string, err error) {
	var b strings.Builder
	quoted := strings.HasPrefix(text, "'")
	i := 0
	if quoted {
		i = 1
	}
	for ; i < len(text); i++ {
		switch ch := text[i]; {
		case ch == '\\' && i+1 < len(text):
			i++
			b.WriteByte(text[i])
		case quoted && ch == '\'':
			return b.String(), text[i+1:], nil
		case !quoted && strings.IndexByte(whiteSpace, ch) >= 0:
			return b.String(), text[i:], nil
		default:
			b.WriteByte(ch)
		}
	}
	if quoted {
		return "", "", errors.New("primary_conninfo: a quote without its end")
	}
	return b.String(), "", nil
}

// Get returns the last value of the named keyword, or "" if there is none.
func (c Conninfo) Get(name string) string {
	value := ""
	for _, k := range c {
		if k.Name == name {
			value = k.Value
		}
	}
	return value
}

// Address returns host:port, or "" if c names no host, several hosts or DetachedDir.
func (c Conninfo) Address() string {
	host, port := c.Get("host"), c.Get("port")
	if address := c.Get("hostaddr"); address != "" && host == "" {
		host = address
	}
	if port == "" {
		port = "5432"
	}
	if host == "" || strings.Contains(host, ",") || strings.HasPrefix(host, DetachedDir) {
		return ""
	}
	return net.JoinHostPort(host, port)
}

// WithAddress is like WithHost for an address of the form host:port.
func (c Conninfo) WithAddress(address string) (Conninfo, error) {
	host, port, err := net.SplitHostPort(address)
	if err != nil {
		return nil, err
	}
	return c.WithHost(host, port), nil
}

// WithHost returns a copy of c that connects to host and port. An empty port is omitted.
func (c Conninfo) WithHost(host, port string) Conninfo {
	next := Conninfo{{"host", host}}
	if port != "" {
		next = append(next, Keyword{"port", port})
	}
	for _, k := range c {
		switch k.Name {
		case "host", "port", "hostaddr", "target_session_attrs", "load_balance_hosts":
			// Drop the keywords that select a server.
		default:
			next = append(next, k)
		}
	}
	return next
}

// String returns c in keyword/value form, with every value quoted.
func (c Conninfo) String() string {
	quote := strings.NewReplacer(`\`, `\\`, `'`, `\'`)
	var words []string
	for _, k := range c {
		words = append(words, k.Name+"='"+quote.Replace(k.Value)+"'")
	}
	return strings.Join(words, " ")
}

// With returns a copy of c in which the keyword has the given value.
func (c Conninfo) With(name, value string) Conninfo {
	return append(c.Without(name), Keyword{name, value})
}

// Without returns a copy of c without the named keywords.
func (c Conninfo) Without(names ...string) Conninfo {
	return slices.DeleteFunc(slices.Clone(c), func(k Keyword) bool { return slices.Contains(names, k.Name) })
}
