package handshake

import (
	"net"
	"net/netip"
	"slices"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/proxyproto"
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/wire"
)

// A connection from a network listed in Options.ProxyProtocolFrom must begin with a PROXY protocol
// header. If the header were optional, clients of a load balancer that omits it could forge their
// address by sending a header themselves.

// readProxyHeader reads the PROXY protocol header if the peer is a configured load balancer. The
// address in the header then replaces the connection's remote address.
func (h *Handshake) readProxyHeader() error {
	networks := h.Options().ProxyProtocolFrom
	if len(networks) == 0 {
		return nil
	}
	tcp, ok := h.Addr.(*net.TCPAddr)
	if !ok {
		return nil
	}
	peer := tcp.AddrPort()
	if !slices.ContainsFunc(networks, func(n netip.Prefix) bool { return n.Contains(peer.Addr().Unmap().WithZone("")) }) {
		return nil
	}
	for {
		if err := h.Read(); err != nil {
			return err
		}
		source, length, err := proxyproto.Parse(h.Client.In.Bytes())
		if err != nil {
			h.LogLimiter.Warn(h.Log, time.Now(), "connection from an address in proxy_protocol.from refused", "client", peer, "why", err)
			return &wire.Error{
				Code: sqlstate.ProtocolViolation, Message: "a valid PROXY protocol header is required from this address",
				Hint: "Connect through the load balancer, and enable the PROXY protocol there.",
			}
		}
		if length > 0 {
			h.Client.In.Consume(length)
			h.Proxied = true
			h.Client.Net.SetRemoteAddr(proxyproto.ClientAddr(peer, source))
			return nil
		}
	}
}

// logUnexpectedProxyHeader logs a warning if the input, which is not a start-up packet, is a PROXY
// protocol header.
func (h *Handshake) logUnexpectedProxyHeader() {
	if _, length, _ := proxyproto.Parse(h.Client.In.Bytes()); length > 0 && !h.Proxied {
		h.LogLimiter.Warn(h.Log, time.Now(), "PROXY protocol header refused: the sender is not listed in proxy_protocol.from", "client", h.Addr)
	}
}
