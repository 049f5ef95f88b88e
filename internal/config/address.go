package config

import (
	"net"
	"net/netip"
	"path"
	"regexp"
	"strings"
)

// Default ports for addresses that have none.
const (
	DefaultServerPort = "5432"
	DefaultClientPort = "6432"
)

// hostNamePattern matches a DNS host name. It rejects a numeric last label, which indicates a
// mistyped IP address.
var hostNamePattern = regexp.MustCompile(`^([A-Za-z0-9_-]+\.)*[0-9]*[A-Za-z_-][A-Za-z0-9_-]*\.?$`)

// IsHost reports whether text is an IP address or a host name.
func IsHost(text string) bool {
	_, err := netip.ParseAddr(text)
	return err == nil || hostNamePattern.MatchString(text)
}

// withDefaultPort adds port to an address that has none. Invalid text is returned unchanged, so
// that validation can report it.
func withDefaultPort(text, port string) string {
	text = strings.TrimSpace(text)
	if _, _, err := net.SplitHostPort(text); err == nil {
		return text
	}
	if host := strings.TrimSuffix(strings.TrimPrefix(text, "["), "]"); IsHost(host) {
		return net.JoinHostPort(host, port)
	}
	return text
}

// NormalizeNode returns a node's address in the form host:port. The path of a Unix socket or of its
// directory becomes directory:port. An SRV name is returned unchanged.
func NormalizeNode(text string) string {
	text = strings.TrimSpace(text)
	if IsSRVName(text) {
		return text
	}
	if !strings.HasPrefix(text, "/") {
		return withDefaultPort(text, DefaultServerPort)
	}
	dir, port := text, DefaultServerPort
	if parent, file := path.Split(text); strings.HasPrefix(file, SocketFilePrefix) {
		dir, port = parent, strings.TrimPrefix(file, SocketFilePrefix)
	} else if i := strings.LastIndexByte(text, ':'); i >= 0 {
		dir, port = text[:i], text[i+1:]
	}
	return path.Clean(dir) + ":" + port
}

// replaceWildcardHost replaces the host "*", which means all local addresses, with host.
func replaceWildcardHost(address, host string) string {
	if port, all := strings.CutPrefix(address, "*:"); all {
		return net.JoinHostPort(host, port)
	}
	return address
}

// normalizeAddresses adds default ports and expands "*" in the listen and node addresses.
func (c *Config) normalizeAddresses() {
	if c.Listen == "*" {
		c.Listen = "*:" + DefaultClientPort
	}
	c.Listen = replaceWildcardHost(withDefaultPort(c.Listen, DefaultClientPort), "")
	c.ListenReadOnly = replaceWildcardHost(c.ListenReadOnly, "")
	c.HTTP = replaceWildcardHost(c.HTTP, "")
	c.Cluster.Bind = replaceWildcardHost(c.Cluster.Bind, "0.0.0.0")
	for i := range c.Nodes {
		c.Nodes[i] = NormalizeNode(c.Nodes[i])
	}
	for i := range c.Reads.Weights {
		c.Reads.Weights[i].Node = NormalizeNode(c.Reads.Weights[i].Node)
	}
	for i := range c.Failover.Patroni {
		c.Failover.Patroni[i].Node = NormalizeNode(c.Failover.Patroni[i].Node)
	}
}
