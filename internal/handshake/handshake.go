package handshake

import (
	"container/list"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/auth"
	"github.com/lsnproxy/lsnproxy/internal/clienterr"
	"github.com/lsnproxy/lsnproxy/internal/frontend"
	"github.com/lsnproxy/lsnproxy/internal/setting"
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/internal/stats"
	"github.com/lsnproxy/lsnproxy/wire"
)

// Options are the parts of the proxy's configuration that apply before authentication.
type Options struct {
	TLS               TLS
	ProxyProtocolFrom []netip.Prefix
	MaxPending        int64 // see Pending
}

// Handshake is the state of one client until it has authenticated. It is used in the client's task.
type Handshake struct {
	Client      *frontend.Conn
	Addr        net.Addr // the peer of the socket
	ConnectedAt time.Time
	Deadline    time.Time      // of the whole login
	Options     func() Options // called at each step, because the configuration can be reloaded
	Pending     *Pending
	Log         *slog.Logger
	LogLimiter  *stats.LogLimiter

	// The results, besides the startup packet.
	Proxied    bool         // the client's address comes from a PROXY protocol header
	Binding    auth.Binding // channel binding data of the proxy's certificate; zero without TLS
	Verifiable bool         // that certificate was configured, not generated, so clients can verify it

	waiting *list.Element // in Pending
}

// Run reads up to the client's StartupMessage, and negotiates the protocol version. If the client sends a cancel request
// instead, Run returns that packet.
func (h *Handshake) Run() (startup wire.Startup, cancelRequest []byte, err error) {
	_ = h.Client.Net.SetReadDeadline(h.Deadline)
	if startup, cancelRequest, err = h.readStartup(); err == nil && cancelRequest == nil {
		err = h.negotiateProtocol(startup)
	}
	return startup, cancelRequest, err
}

// readStartup handles encryption requests until it receives a StartupMessage or a cancel request.
func (h *Handshake) readStartup() (_ wire.Startup, cancelRequest []byte, _ error) {
	if err := h.readProxyHeader(); err != nil {
		return wire.Startup{}, nil, err
	}
	if err := h.handleDirectTLS(); err != nil {
		return wire.Startup{}, nil, err
	}
	seen := make(map[uint32]bool, 2)
	for {
		packet, err := h.readStartupPacket()
		if err != nil {
			return wire.Startup{}, nil, err
		}
		code := wire.StartupCode(packet)
		if seen[code] { // a repeated request is rejected as an unknown protocol version
			return wire.Startup{}, nil, unsupportedProtocolError(code)
		}
		switch code {
		case wire.SSLRequestCode, wire.GSSENCRequestCode:
			seen[code] = true
			h.Client.In.Consume(len(packet))
			if h.Client.In.Len() > 0 { // reject data that was sent before the proxy's response, since it is unencrypted (CVE-2021-23214)
				return wire.Startup{}, nil, &wire.Error{Code: sqlstate.ProtocolViolation, Message: "received unencrypted data after SSL request"}
			}
			if code == wire.SSLRequestCode {
				err = h.handleSSLRequest()
			} else if _, err = h.Client.Net.Write([]byte{'N'}); err != nil {
				err = clienterr.ErrDisconnect
			}
			if err != nil {
				return wire.Startup{}, nil, err
			}
		case wire.CancelRequestCode:
			return wire.Startup{}, packet, nil
		default:
			startup, err := wire.ParseStartup(packet)
			h.Client.In.Consume(len(packet))
			if err != nil {
				return startup, nil, &wire.Error{Code: sqlstate.ProtocolViolation, Message: err.Error()}
			}
			startup.User, startup.Database = truncateName(startup.User), truncateName(startup.Database)
			return startup, nil, nil
		}
	}
}

// readStartupPacket reads one start-up packet, which has no type byte. The packet stays in the
// input buffer.
func (h *Handshake) readStartupPacket() ([]byte, error) {
	for {
		size, ok, err := wire.StartupLen(h.Client.In.Bytes())
		if err != nil {
			h.logUnexpectedProxyHeader()
			return nil, clienterr.ErrDisconnect // probably another protocol: close without an error message, as PostgreSQL does
		}
		if ok && h.Client.In.Len() >= size {
			return h.Client.In.Bytes()[:size], nil
		}
		if err := h.Read(); err != nil {
			return nil, err
		}
	}
}

// truncateName truncates name to PostgreSQL's identifier length, as ProcessStartupPacket does.
func truncateName(name string) string { return name[:min(len(name), setting.MaxNameLen)] }

// negotiateProtocol accepts protocol versions 3.0 to 3.2. It sends NegotiateProtocolVersion if the
// client requests a newer minor version or any protocol option.
func (h *Handshake) negotiateProtocol(startup wire.Startup) error {
	if startup.Version>>16 != 3 {
		return unsupportedProtocolError(startup.Version)
	}
	version := min(startup.Version, wire.Version32)
	if version == startup.Version && len(startup.Options) == 0 {
		return nil
	}
	_, err := h.Client.Net.Write(wire.AppendNegotiate(nil, version, startup.Options))
	if err != nil {
		return clienterr.ErrDisconnect
	}
	return nil
}

func unsupportedProtocolError(version uint32) error {
	return &wire.Error{
		Code:    sqlstate.FeatureNotSupported,
		Message: fmt.Sprintf("unsupported frontend protocol %d.%d: server supports 3.0 to 3.2", version>>16, version&0xffff),
	}
}
