package cancel

import (
	"bytes"
	"context"
	"io"
	"log/slog"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/servers"
	"github.com/lsnproxy/lsnproxy/wire"
)

// A load balancer may send a cancel request to another proxy than the one that has the session.
// Proxies that form no cluster forward such a request to the client ports in session.Options.CancelPeers.
// The forwarded request needs no authentication of its own, because only the right key cancels
// anything.

const (
	// peerMark is a suffix that is appended to the secret key of a cancel request when it is
	// forwarded to another proxy. The receiver does not forward such a request again, so a proxy
	// may list itself as a peer.
	peerMark = "/lsnproxy-peer"
	// peerCancelTimeout limits the time to deliver a request to all peers.
	peerCancelTimeout = 2 * time.Second
	// maxPeerCancels limits how many cancel requests are being forwarded to other proxies at once,
	// because unauthenticated clients can send them.
	maxPeerCancels = 256
)

// StripPeerMark removes the suffix that another proxy appends to the key of a cancel request when it
// forwards the request. It returns the client's original packet, and whether the suffix was
// present.
func StripPeerMark(packet []byte) (original []byte, forwarded bool) {
	pid, key, _ := wire.CancelRequest(packet)
	if key, forwarded = bytes.CutSuffix(key, []byte(peerMark)); forwarded {
		return wire.AppendCancelRequest(nil, pid, key), true
	}
	return packet, false
}

// Forwarder forwards cancel requests to other proxies. It is safe for concurrent use.
type Forwarder struct {
	Background *sync.WaitGroup // of its goroutines
	Log        *slog.Logger
	running    atomic.Int32 // requests that are being forwarded
}

// Forward sends a client's cancel request to every address of every peer. It calls
// done, on any goroutine, when all of them have executed the request or the timeout has expired.
func (f *Forwarder) Forward(packet []byte, peers []string, done func()) {
	pid, key, ok := wire.CancelRequest(packet)
	if !ok || len(peers) == 0 {
		done()
		return
	}
	if f.running.Add(1) > maxPeerCancels {
		f.running.Add(-1)
		done()
		return
	}
	marked := wire.AppendCancelRequest(nil, pid, []byte(string(key)+peerMark))
	f.Background.Go(func() { // ends within peerCancelTimeout
		defer done()
		defer f.running.Add(-1)
		ctx, cancel := context.WithTimeout(context.Background(), peerCancelTimeout)
		defer cancel()
		var wg sync.WaitGroup
		for _, peer := range peers {
			wg.Go(func() { f.sendToPeer(ctx, peer, marked) })
		}
		wg.Wait()
	})
}

// sendToPeer sends packet to all addresses of peer, which is host:port. Failures are logged
// at level debug, because any client can cause the messages and a peer may be restarting.
func (f *Forwarder) sendToPeer(ctx context.Context, peer string, packet []byte) {
	host, port, _ := net.SplitHostPort(peer)
	ips, err := servers.LookupHost(ctx, host)
	if err != nil {
		f.Log.Debug("could not forward cancel request", "peer", peer, "error", err)
	}
	var wg sync.WaitGroup
	for _, ip := range ips {
		wg.Go(func() {
			if err := sendCancel(ctx, net.JoinHostPort(ip, port), packet); err != nil {
				f.Log.Debug("could not forward cancel request", "peer", peer, "error", err)
			}
		})
	}
	wg.Wait()
}

// sendCancel sends a cancel request and waits until the receiver closes the connection, which it
// does after it has executed the request. ctx must have a deadline.
func sendCancel(ctx context.Context, address string, packet []byte) error {
	conn, err := new(net.Dialer).DialContext(ctx, "tcp", address)
	if err != nil {
		return err
	}
	defer conn.Close()
	deadline, _ := ctx.Deadline()
	if err := conn.SetDeadline(deadline); err != nil {
		return err
	}
	if _, err := conn.Write(packet); err != nil {
		return err
	}
	_, err = io.Copy(io.Discard, conn)
	return err
}
