package pgtest

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"io"
	"net"
	"sync"
	"testing"
	"time"
)

// Spoiler is a TCP forwarder between the proxy and a server that lets a test alter the server's
// messages.
type Spoiler struct {
	target   string
	listener net.Listener
	meddle   func(opening []byte) Meddler
	running  sync.WaitGroup // counts the goroutines; test cleanup waits for them

	mu   sync.Mutex
	open map[net.Conn]struct{} // nil after close; guarded by mu
}

// Meddler handles one server message on one connection: it writes the message, or a replacement, to
// the proxy. It reports whether it altered the message, after which it is not called again. An
// error closes the connection.
type Meddler func(proxy io.Writer, msg []byte) (spoilt bool, err error)

// After a message was altered, the connection is closed once the server has been silent for
// idleTimeout, because the proxy may be waiting for the rest of a truncated message. It is closed
// after maxSpoiledTime in any case, because traffic may continue as if nothing had happened.
const (
	idleTimeout    = 30 * time.Millisecond
	maxSpoiledTime = time.Second
)

// NewSpoiler starts a Spoiler that forwards to the target address until the test ends. The meddle
// function receives the startup packet of each connection, and returns a Meddler for that
// connection, or nil to leave it unaltered.
func NewSpoiler(t testing.TB, target string, meddle func(opening []byte) Meddler) *Spoiler {
	t.Helper()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	Must(t, err)
	s := &Spoiler{target: target, listener: listener, meddle: meddle, open: make(map[net.Conn]struct{})}
	s.running.Go(func() { // runs until close
		for {
			conn, err := listener.Accept()
			if err != nil {
				return
			}
			s.running.Go(func() { s.serve(conn) }) // runs until close, or until either side disconnects
		}
	})
	t.Cleanup(s.close)
	return s
}

// Addr returns the host:port on which the Spoiler listens.
func (s *Spoiler) Addr() string { return s.listener.Addr().String() }

func (s *Spoiler) close() {
	s.listener.Close()
	s.mu.Lock()
	for conn := range s.open {
		conn.Close()
	}
	s.open = nil
	s.mu.Unlock()
	s.running.Wait()
}

// track registers a connection to be closed at the end of the test. If the Spoiler is already
// closed, it closes conn and returns false.
func (s *Spoiler) track(conn net.Conn) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.open == nil {
		conn.Close()
		return false
	}
	s.open[conn] = struct{}{}
	return true
}

func (s *Spoiler) closeAndUntrack(conn net.Conn) {
	s.mu.Lock()
	delete(s.open, conn)
	s.mu.Unlock()
	conn.Close()
}

func (s *Spoiler) serve(proxy net.Conn) {
	if !s.track(proxy) {
		return
	}
	defer s.closeAndUntrack(proxy)
	server, err := net.Dial("tcp", s.target)
	if err != nil || !s.track(server) {
		return
	}
	defer s.closeAndUntrack(server)
	opening, err := readPacket(proxy, nil)
	if err != nil {
		return
	}
	if _, err := server.Write(opening); err != nil {
		return
	}
	var up sync.WaitGroup
	up.Go(func() { // runs until either side disconnects
		_, _ = io.Copy(server, proxy)
		server.Close()
	})
	defer up.Wait()
	defer proxy.Close()
	s.relay(proxy, server, s.meddle(opening))
}

// relay forwards the server's messages to the proxy one at a time, letting the Meddler alter them.
func (s *Spoiler) relay(proxy, server net.Conn, meddle Meddler) {
	from := bufio.NewReader(server)
	var end time.Time
	for spoilt := false; ; {
		if spoilt {
			now := time.Now()
			if end.IsZero() {
				end = now.Add(maxSpoiledTime)
			}
			if now.After(end) {
				return
			}
			_ = server.SetReadDeadline(now.Add(idleTimeout))
		}
		typ, err := from.ReadByte()
		if err != nil {
			return
		}
		msg, err := readPacket(from, []byte{typ})
		if err != nil {
			return
		}
		if meddle == nil || spoilt {
			_, err = proxy.Write(msg)
		} else {
			spoilt, err = meddle(proxy, msg)
		}
		if err != nil {
			return
		}
	}
}

// readPacket reads a length-prefixed packet from r and returns it appended to head.
func readPacket(r io.Reader, head []byte) ([]byte, error) {
	var length [4]byte
	if _, err := io.ReadFull(r, length[:]); err != nil {
		return nil, err
	}
	body := bytes.NewBuffer(append(head, length[:]...))
	_, err := io.CopyN(body, r, int64(binary.BigEndian.Uint32(length[:]))-4)
	return body.Bytes(), err
}
