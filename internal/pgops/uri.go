package pgops

import (
	"errors"
	"net/url"
	"strings"
)

// errInvalidURI has no details, which could reveal the password.
var errInvalidURI = errors.New("primary_conninfo: not a valid URI")

// parseURI parses a URI as libpq does. url.Parse would refuse many unescaped characters and lists of
// hosts, end the URI at "#", and take "+" for a space.
func parseURI(text string) (Conninfo, error) {
	_, rest, _ := strings.Cut(text, "://")
	var user, password string
	if i := strings.IndexAny(rest, "@/"); i >= 0 && rest[i] == '@' {
		user, password, _ = strings.Cut(rest[:i], ":")
		rest = rest[i+1:]
	}
	rest, query, _ := strings.Cut(rest, "?")
	addresses, database, _ := strings.Cut(rest, "/")
	hosts, ports, ok := splitURIAddresses(addresses)
	if !ok {
		return nil, errInvalidURI
	}
	var c Conninfo
	for _, k := range []Keyword{{"host", hosts}, {"port", ports}, {"user", user}, {"password", password}, {"dbname", database}} {
		if k.Value != "" {
			c = append(c, k)
		}
	}
	for query != "" {
		var pair string
		pair, query, _ = strings.Cut(query, "&")
		name, value, ok := strings.Cut(pair, "=")
		if !ok || strings.Contains(value, "=") {
			return nil, errInvalidURI
		}
		c = append(c, Keyword{name, value})
	}
	for i, k := range c {
		name, nameErr := url.PathUnescape(strings.Trim(k.Name, " ")) // as from PostgreSQL 18 on
		value, valueErr := url.PathUnescape(strings.Trim(k.Value, " "))
		if nameErr != nil || valueErr != nil || !isKeywordName(name) || strings.Contains(value, "\x00") {
			return nil, errInvalidURI
		}
		if name == "ssl" && value == "true" { // JDBC's spelling
			name, value = "sslmode", "require"
		}
		c[i] = Keyword{name, value}
	}
	return c, nil
}

func isKeywordName(name string) bool {
	return name != "" && strings.Trim(name, "abcdefghijklmnopqrstuvwxyz_") == ""
}

// splitURIAddresses turns a list such as "a:1,[::1]:2" into the values of the keywords host and port.
func splitURIAddresses(addresses string) (hosts, ports string, ok bool) {
	var allHosts, allPorts []string
	for address := range strings.SplitSeq(addresses, ",") {
		host, port, _ := strings.Cut(address, ":")
		if inside, isIPv6 := strings.CutPrefix(address, "["); isIPv6 {
			host, port, ok = strings.Cut(inside, "]")
			if !ok || host == "" || port != "" && port[0] != ':' {
				return "", "", false
			}
			port = strings.TrimPrefix(port, ":")
		}
		allHosts, allPorts = append(allHosts, host), append(allPorts, port)
	}
	return strings.Join(allHosts, ","), strings.Join(allPorts, ","), true
}
