package proxy

import (
	"fmt"
	"net"

	"github.com/lsnproxy/lsnproxy/internal/config"
)

// listenReadOnly opens the read-only endpoint, if one is configured. In a take-over, a process
// that has no such endpoint closes the socket that it inherits.
func (p *Proxy) listenReadOnly(c config.Config) (err error) {
	if c.ListenReadOnly == "" {
		return nil
	}
	p.readOnlyListener, err = p.listenForClients("read-only clients "+c.ListenReadOnly, func() (net.Listener, error) { return openTCP(c.ListenReadOnly) })
	if err != nil {
		return fmt.Errorf("could not open the read-only client port: %w", err)
	}
	return nil
}

// serveReadOnly starts accepting clients on the read-only endpoint, if there is one.
func (p *Proxy) serveReadOnly() error {
	if p.readOnlyListener == nil {
		return nil
	}
	p.log.Info("read-only endpoint is open", "address", p.readOnlyListener.Addr().String())
	return p.server.ServeReadOnly(p.readOnlyListener)
}

// closeClientListeners closes the TCP ports for clients.
func (p *Proxy) closeClientListeners() {
	_ = p.clientListener.Close()
	if p.readOnlyListener != nil {
		_ = p.readOnlyListener.Close()
	}
}
