package handshake

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"strings"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/auth"
	"github.com/lsnproxy/lsnproxy/internal/clienterr"
)

// TLS configures the encryption of client connections. The zero value disables TLS.
type TLS struct {
	// Config is called for each handshake, because certificates can change. If Config is nil, TLS
	// is disabled. For channel binding to work, the GetCertificate function of the returned
	// configuration must report the chosen certificate by calling reactor.Show, as certs.Keeper
	// does.
	Config  func() *tls.Config
	Genuine bool // clients can verify the certificate, so it is safe to request a cleartext password
	Require bool // refuse TCP clients that do not use TLS
}

// tlsHandshakeTimeout limits the duration of a TLS handshake. The login's deadline applies as well.
const tlsHandshakeTimeout = 15 * time.Second

// alpnProtocol is PostgreSQL's name in ALPN.
const alpnProtocol = "postgresql"

// offersTLS reports whether the client may use TLS. As in PostgreSQL, Unix sockets do not support
// it.
func (h *Handshake) offersTLS() bool {
	return h.Options().TLS.Config != nil && h.Client.Net.RemoteAddr().Network() != "unix"
}

// handleSSLRequest responds to an SSLRequest and, if TLS is offered, performs the handshake. The
// caller has checked that no data follows the request.
func (h *Handshake) handleSSLRequest() error {
	response := byte('N')
	if h.offersTLS() {
		response = 'S'
	}
	if _, err := h.Client.Net.Write([]byte{response}); err != nil {
		return clienterr.ErrDisconnect
	}
	if response == 'N' {
		return nil
	}
	return h.handshakeTLS()
}

// handleDirectTLS performs the handshake if the client starts with a TLS record (libpq's
// sslnegotiation=direct). No PostgreSQL packet begins with that byte. Such a client must negotiate
// the protocol by ALPN, which prevents cross-protocol attacks (ProcessSSLStartup in
// tcop/backend_startup.c).
func (h *Handshake) handleDirectTLS() error {
	if h.Client.In.Len() == 0 { // data may have arrived together with a PROXY protocol header
		if err := h.Read(); err != nil {
			return err
		}
	}
	alreadyRead := h.Client.In.Bytes()
	if alreadyRead[0] != tlsHandshakeRecord {
		return nil
	}
	if !h.offersTLS() {
		return clienterr.ErrDisconnect
	}
	err := h.handshakeTLS(alreadyRead...)
	h.Client.In.Consume(len(alreadyRead))
	if err == nil && h.Client.Net.TLS().NegotiatedProtocol != alpnProtocol {
		h.Log.Warn("client used direct TLS without ALPN protocol negotiation", "client", h.Client.Net.RemoteAddr())
		return clienterr.ErrDisconnect
	}
	return err
}

// tlsHandshakeRecord is the first byte of a TLS connection (RFC 8446, 5.1).
const tlsHandshakeRecord = 0x16

// handshakeTLS performs the server side of the TLS handshake. The alreadyRead argument holds
// handshake bytes that were already read from the socket. During the handshake the client counts
// toward the limit on unauthenticated clients.
func (h *Handshake) handshakeTLS(alreadyRead ...byte) error {
	h.startWaiting()
	defer h.stopWaiting()
	o := h.Options()
	deadline := time.Now().Add(tlsHandshakeTimeout)
	if h.Deadline.Before(deadline) {
		deadline = h.Deadline
	}
	_ = h.Client.Net.SetDeadline(deadline)
	err := h.Client.Net.StartTLS(o.TLS.Config(), alreadyRead...)
	_ = h.Client.Net.SetDeadline(time.Time{})
	_ = h.Client.Net.SetReadDeadline(h.Deadline)
	if err != nil {
		level := slog.LevelWarn // operators need to know, for example, that a client rejects the certificate
		if errors.Is(err, io.EOF) || errors.Is(err, os.ErrDeadlineExceeded) || errors.Is(err, net.ErrClosed) {
			level = slog.LevelDebug
		}
		h.Log.Log(context.Background(), level, "TLS handshake with client failed", "client", h.Client.Net.RemoteAddr(), "error", explainHandshakeError(err))
		return clienterr.ErrDisconnect
	}
	h.Binding, h.Verifiable = auth.NewBinding(h.Client.Net.Certificate()), o.TLS.Genuine
	return nil
}

// explainHandshakeError adds an explanation to a misleading error. OpenSSL rejects a certificate
// with an unencrypted alert, which crypto/tls reports as a bad record MAC.
func explainHandshakeError(err error) error {
	if strings.Contains(err.Error(), "bad record MAC") {
		return fmt.Errorf("client rejected the certificate, or its data was altered in transit: %w", err)
	}
	return err
}
