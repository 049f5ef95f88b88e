package config

import (
	"net"
	"net/netip"
	"path"
	"regexp"
	"strings"
)

// The ports that are meant where none is given.
const (
	DefaultServerPort = "5432"
	DefaultClientPort = "6432"
)

// hostNamePattern matches what can be looked up. One that ends in a number would be taken for an address.
var hostNamePattern = regexp.MustCompile(`^([A-Za-z0-9_-]+\.)*[0-9]*[A-Za-z_-][A-Za-z0-9_-]*\.?$`)

func IsHost(text string) bool {
	_, err := netip.ParseAddr(text)
	return err == nil || hostNamePattern.MatchString(text)
}

// withDefaultPort gives an address the port that is left out. What is no address stays as it is, for
// check.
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

// NormalizeNode does so for a server's, which may be the folder of a Unix socket or the socket itself.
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

// replaceWildcardHost makes of the host *, which is every address of this machine, the one that is said so.
func replaceWildcardHost(address, host string) string {
	if port, all := strings.CutPrefix(address, "*:"); all {
		return net.JoinHostPort(host, port)
	}
	return address
}

// normalizeAddresses gives all addresses of clients and servers their full form.
func (c *Config) normalizeAddresses() {
	if c.Listen == "*" {
		c.Listen = "*:" + DefaultClientPort
	}
	c.Listen = replaceWildcardHost(withDefaultPort(c.Listen, DefaultClientPort), "")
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
