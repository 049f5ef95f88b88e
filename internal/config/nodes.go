package config

import (
	"net"
	"net/netip"
	"regexp"
	"slices"
	"strings"
	"time"
)

// A node may be a service's record (SRV) in DNS, which names servers, and a name may have the addresses of
// several. Both are looked up at an interval. Go's resolver does not tell for how long an answer counts; but
// whoever it asks keeps answers for just that long, and to ask costs next to nothing. So no library for DNS is
// needed. Certificates are checked, and followers are sent to a leader, by the names (servers.Split).
//
// A name with one address is one server, which is looked up by whoever connects; the watcher verifies that all of
// them reach the same one, and is asked to check at once when the address changes. Once it has had more, each of
// its addresses is a node, also the last one that is left: no server is called differently because another is gone.

type DNS struct {
	Refresh time.Duration `mapstructure:"refresh"`
}

// srvNamePattern matches the name of one, which no host can have.
var srvNamePattern = regexp.MustCompile(`^_[A-Za-z0-9-]+\._tcp(\.[A-Za-z0-9_-]+)+\.?$`)

func IsSRVName(node string) bool { return srvNamePattern.MatchString(node) }

// IsDNSName reports whether a node may stand for other servers than itself.
func IsDNSName(node string) bool {
	host, _, _ := net.SplitHostPort(node)
	_, err := netip.ParseAddr(host)
	return IsSRVName(node) || err != nil && !strings.HasPrefix(host, "/")
}

// mayBeNode reports whether an address may be one of the servers.
func (c *Config) mayBeNode(address string) bool {
	return slices.Contains(c.Nodes, address) || slices.ContainsFunc(c.Nodes, IsSRVName)
}
