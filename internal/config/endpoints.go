package config

import (
	"fmt"
	"net"
	"net/netip"
)

// ProxyProtocol is the proxy_protocol section.
type ProxyProtocol struct {
	From []string `mapstructure:"from"` // addresses and networks of the load balancers
}

// Networks returns the parsed entries of From, which must have been validated.
func (p ProxyProtocol) Networks() (all []netip.Prefix) {
	for _, text := range p.From {
		network, _ := parseNetwork(text)
		all = append(all, network)
	}
	return all
}

// checkEndpoints validates listen_read_only and proxy_protocol.
func (c *Config) checkEndpoints(problems *Problems) {
	if c.ListenReadOnly != "" {
		if err := CheckAddress(c.ListenReadOnly, 0); err != nil {
			problems.add("listen_read_only", "%v", err)
		} else if _, port, _ := net.SplitHostPort(c.Listen); c.ListenReadOnly == c.Listen && port != "0" {
			problems.add("listen_read_only", "must differ from listen")
		}
	}
	for i, text := range c.ProxyProtocol.From {
		if network, err := parseNetwork(text); err != nil || !network.IsValid() || network.Addr().Is4In6() {
			problems.add(fmt.Sprintf("proxy_protocol.from[%d]", i), "want an address or a network, like 10.0.0.0/8, not %q", text)
		}
	}
}

// ListensBeyondLoopback reports whether other hosts can connect to one of the client ports.
func (c *Config) ListensBeyondLoopback() bool {
	return !IsLoopback(c.Listen) || c.ListenReadOnly != "" && !IsLoopback(c.ListenReadOnly)
}

// remoteAccess says how clients on other hosts can reach the proxy, or returns "" if they cannot.
func (c *Config) remoteAccess() string {
	switch {
	case !IsLoopback(c.Listen):
		return c.Listen + " is not a loopback address"
	case c.ListensBeyondLoopback():
		return c.ListenReadOnly + " is not a loopback address"
	case len(c.ProxyProtocol.From) > 0:
		return "clients connect through a load balancer"
	}
	return ""
}

// proxyProtocolWarnings returns a warning for each entry of proxy_protocol.from that matches every address.
func (c *Config) proxyProtocolWarnings() (all []string) {
	for _, network := range c.ProxyProtocol.Networks() {
		if network.Bits() == 0 {
			all = append(all, "proxy_protocol.from: "+network.String()+" lets anyone who can reach the proxy claim any client address; list only the load balancers")
		}
	}
	return all
}
