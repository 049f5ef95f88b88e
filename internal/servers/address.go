package servers

import (
	"net"
	"strings"
)

// A node's address is host:port, or directory:port for the Unix socket in that directory. If a DNS
// name resolves to several servers, each of them is a node with the address name/host:port.
// Connections go to the host, and the certificate is verified against the name.

// ResolvedAddress returns the address of one server behind a DNS name, in the form name/host:port.
// The node argument is the configured name:port, and host is one of the addresses that the name
// resolves to.
func ResolvedAddress(node, host string) string {
	name, port, _ := net.SplitHostPort(node)
	return net.JoinHostPort(name+"/"+host, port)
}

// SplitAddress splits a node's address into the name to verify the certificate against, and the host and
// port to connect to.
func SplitAddress(address string) (name, host, port string, err error) {
	name, port, err = net.SplitHostPort(address)
	if i := strings.IndexByte(name, '/'); i > 0 {
		return name[:i], name[i+1:], port, err
	}
	return name, name, port, err
}

// ConfiguredAddress returns a node's address as it is configured: name/host:port becomes name:port, and other
// addresses are unchanged.
func ConfiguredAddress(address string) string {
	if name, host, port, err := SplitAddress(address); err == nil && name != host {
		return net.JoinHostPort(name, port)
	}
	return address
}
