package config

import (
	"net"
	"net/netip"
	"regexp"
	"slices"
	"strings"
	"time"
)

// DNS is the dns section. A configured node may be an SRV record that names servers, or a host name
// with several addresses. The proxy resolves both at a fixed interval. Go's resolver does not
// expose TTLs, but the upstream resolver caches for the TTL and queries are cheap, so no DNS
// library is needed. Certificate verification and repointing of followers use the host names, not
// the resolved addresses.
//
// A name with one address is one node, and each connection resolves the name itself. The watcher
// verifies that all connections reach the same server, and runs a health check at once when the
// address changes. Once a name has had several addresses, each address is a node, even if only one
// remains: a node is never renamed because another has disappeared.

type DNS struct {
	Refresh time.Duration `mapstructure:"refresh"`
}

// srvNamePattern matches the name of an SRV record, which cannot be a host name.
var srvNamePattern = regexp.MustCompile(`^_[A-Za-z0-9-]+\._tcp(\.[A-Za-z0-9_-]+)+\.?$`)

func IsSRVName(node string) bool { return srvNamePattern.MatchString(node) }

// IsDNSName reports whether a configured node is an SRV name or a host name, and so may resolve to
// several servers.
func IsDNSName(node string) bool {
	host, _, _ := net.SplitHostPort(node)
	_, err := netip.ParseAddr(host)
	return IsSRVName(node) || err != nil && !strings.HasPrefix(host, "/")
}

// mayBeNode reports whether address is in nodes or could come from an SRV record there.
func (c *Config) mayBeNode(address string) bool {
	return slices.Contains(c.Nodes, address) || slices.ContainsFunc(c.Nodes, IsSRVName)
}
