//go:build linux

package reactor

import (
	"bytes"
	"context"
	"crypto"
	"crypto/rsa"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"io"
	"net"
	"os"
	"reflect"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// TLS is one end of a TLS connection that can move from a blocking net.Conn to a loop. At first it
// is itself a blocking net.Conn. TakeTLS then extracts its socket, and Loop.AdoptTLS turns it into
// an ordinary Conn. crypto/tls does not notice, because it runs on a tlsTransport whose socket can
// be replaced.
//
// On a loop, crypto/tls never parks except during the handshake, so none of its locks is held while
// a task is parked. Its writes are always accepted in full, because the peer could not use a
// truncated record.
type TLS struct {
	*tls.Conn
	transport tlsTransport

	// The remaining fields are used only on a loop.
	mayHaveData bool    // crypto/tls may hold buffered input or an error
	hasPeeked   bool    // the field peeked holds a byte that the caller has not read yet
	peeked      [1]byte // one byte that was read ahead to find out whether data is available
	writeClosed bool    // CloseWrite was called
}

// NewTLS returns the client or the server side of a TLS connection over c.
func NewTLS(c net.Conn, config *tls.Config, client bool) *TLS {
	t := &TLS{transport: tlsTransport{Conn: c}}
	if client {
		t.Conn = tls.Client(&t.transport, config)
	} else {
		t.Conn = tls.Server(&t.transport, config)
	}
	return t
}

// Handshake runs the TLS handshake on a blocking connection.
func (t *TLS) Handshake(ctx context.Context) error { return t.HandshakeContext(ctx) }

// TakeTLS extracts the socket of a TLS connection whose handshake is complete, and returns a
// duplicate of its file descriptor. t is unusable until it and the descriptor are passed to
// Loop.AdoptTLS.
func TakeTLS(t *TLS) (fd int, err error) { return Take(t.transport.Conn) }

// AdoptTLS attaches a TLS connection to the loop. fd is the descriptor that TakeTLS(t) returned. On
// failure it closes fd.
func (l *Loop) AdoptTLS(fd int, t *TLS) (*Conn, error) {
	c, err := l.Adopt(fd)
	if err != nil {
		return nil, err
	}
	c.enableTLS(t)
	return c, nil
}

// StartTLS runs the server side of a TLS handshake in the calling task, subject to the connection's
// deadlines. All later reads and writes are encrypted. prefix holds any bytes of the client's first
// record that the caller has already read. After an error the connection can only be closed.
func (c *Conn) StartTLS(config *tls.Config, prefix ...byte) error {
	t := NewTLS(c, config, false)
	t.transport.prefix = prefix // the handshake consumes all of the prefix, since the client waits for the server's reply
	if err := t.Handshake(context.Background()); err != nil {
		return err
	}
	c.enableTLS(t)
	return nil
}

// Show records cert as the server certificate of a TLS handshake, so that Conn.Certificate can
// return it later. The GetCertificate function of a tls.Config should call this function and return
// its result. For an RSA key, the returned certificate signs on a separate goroutine, so that the
// loop is not blocked.
func Show(hello *tls.ClientHelloInfo, cert *tls.Certificate) *tls.Certificate {
	f, ok := hello.Conn.(*tlsTransport)
	if !ok {
		return cert
	}
	f.serverCert = cert.Leaf
	key, isRSA := cert.PrivateKey.(*rsa.PrivateKey)
	c, attached := f.Conn.(*Conn)
	if !isRSA || !attached {
		return cert
	}
	wrapped := *cert
	wrapped.PrivateKey = offloadedSigner{key, c.loop.current}
	return &wrapped
}

// offloadedSigner signs on a separate goroutine, because an RSA signature takes about a
// millisecond.
type offloadedSigner struct {
	crypto.Signer
	task *Task
}

func (o offloadedSigner) Sign(random io.Reader, digest []byte, opts crypto.SignerOpts) (signature []byte, err error) {
	o.task.Offload(func() { signature, err = o.Signer.Sign(random, digest, opts) })
	return signature, err
}

// Certificate returns the server certificate that was presented in the TLS handshake. It returns
// nil unless the handshake recorded the certificate by calling reactor.Show.
func (c *Conn) Certificate() *x509.Certificate {
	if c.tls == nil {
		return nil
	}
	return c.tls.transport.serverCert
}

// enableTLS routes all further reads and writes of c through t.
func (c *Conn) enableTLS(t *TLS) {
	t.transport.Conn, t.transport.prefix, t.transport.loopConn = nil, nil, c
	t.mayHaveData = true
	c.tls = t
}

// TLS returns the connection's TLS state, or nil if it is not encrypted.
func (c *Conn) TLS() *tls.ConnectionState {
	if c.tls == nil {
		return nil
	}
	state := c.tls.ConnectionState()
	return &state
}

// isReadable reports whether a read would return data or an error. A readable socket is not enough:
// it may hold half a record, or a record without application data. So isReadable reads one byte
// ahead.
func (t *TLS) isReadable() bool {
	c := t.transport.loopConn
	if t.hasPeeked || c.loop == nil || !t.mayHaveData && c.ready&canRead == 0 {
		return t.hasPeeked || t.mayHaveData
	}
	n, err := t.Read(t.peeked[:])
	t.hasPeeked = n > 0
	t.mayHaveData = err != ErrAgain
	return t.mayHaveData
}

// tryRead implements Conn.TryRead for TLS. It reads the available data, across record boundaries.
func (t *TLS) tryRead(p []byte) (n int, err error) {
	c := t.transport.loopConn
	switch {
	case c.fd < 0:
		return 0, net.ErrClosed
	case c.loop == nil:
		return 0, errDetached
	case len(p) == 0:
		return 0, nil
	}
	if t.hasPeeked {
		p[0], t.hasPeeked = t.peeked[0], false
		n = 1
	}
	for n < len(p) && (t.mayHaveData || c.ready&canRead != 0) {
		var got int
		got, err = t.Read(p[n:])
		n += got
		t.mayHaveData = err != ErrAgain
		if err != nil {
			break // crypto/tls repeats a permanent error on the next read
		}
	}
	switch {
	case n > 0:
		return n, nil
	case err == nil:
		return 0, ErrAgain
	}
	return 0, err
}

// maxRecord is the maximum plaintext size of a TLS record (RFC 8446, 5.1).
const maxRecord = 16 << 10

// tryWrite implements Conn.TryWrite for TLS. The returned count may include a last record whose end
// is still buffered. That remainder is sent before any new data is accepted.
func (t *TLS) tryWrite(p []byte) (n int, err error) {
	c := t.transport.loopConn
	switch {
	case c.fd < 0:
		return 0, net.ErrClosed
	case c.loop == nil:
		return 0, errDetached
	case t.writeClosed:
		return 0, os.NewSyscallError("send", unix.EPIPE)
	}
	if err := t.transport.flush(); err != nil {
		return 0, err
	}
	for n < len(p) && err == nil && c.Writable() {
		var taken int
		taken, err = t.Write(p[n:min(len(p), n+maxRecord)])
		n += taken
	}
	return n, err
}

// flushUnsent sends buffered record data after the socket has become writable. It reports whether a
// waiting writer should be resumed, because the buffer is empty or an error occurred.
func (t *TLS) flushUnsent() bool {
	err := t.transport.flush()
	if t.writeClosed && len(t.transport.unsent) == 0 {
		_ = t.transport.loopConn.loop.poller.closeWrite(t.transport.loopConn)
	}
	return err != nil || len(t.transport.unsent) == 0
}

// closeWrite sends a close_notify alert and reports whether all buffered data has been sent.
func (t *TLS) closeWrite() bool {
	t.writeClosed = true
	_ = t.CloseWrite()
	return len(t.transport.unsent) == 0
}

// sendCloseNotify sends a close_notify alert before the connection is closed, if the socket has
// room for it.
func (t *TLS) sendCloseNotify() {
	if c := t.transport.loopConn; c.loop != nil && c.Writable() && !c.Dead() && len(t.transport.unsent) == 0 {
		_ = t.CloseWrite()
	}
}

// rawInputOffset and handOffset locate two unexported buffers in tls.Conn. crypto/tls never shrinks
// them, so they keep the memory needed by the handshake and by the longest record. releaseBuffers
// frees them on idle connections. If a field is renamed or changes type, its offset is 0 and that
// buffer is left alone.
//
// At a Go upgrade, check in crypto/tls/conn.go that rawInput and hand are still bytes.Buffer fields
// of Conn, and that it is still safe to replace an empty one with the zero value after a Read has
// found no more data.
var rawInputOffset, handOffset = tlsBufferOffset("rawInput"), tlsBufferOffset("hand")

// tlsBufferOffset returns the offset of the named bytes.Buffer field in tls.Conn, or 0 if there is
// no such field.
func tlsBufferOffset(name string) uintptr {
	field, ok := reflect.TypeFor[tls.Conn]().FieldByName(name)
	if !ok || field.Type != reflect.TypeFor[bytes.Buffer]() {
		return 0
	}
	return field.Offset
}

// maxKeptInputBuffer is the largest TLS input buffer that an idle connection keeps. Most requests
// fit in it.
const maxKeptInputBuffer = 4 << 10

// releaseBuffers frees the empty buffers of crypto/tls while the connection is idle.
func (t *TLS) releaseBuffers() {
	if t.mayHaveData || t.hasPeeked {
		return
	}
	for _, x := range [...]struct {
		at   uintptr
		kept int
	}{{rawInputOffset, maxKeptInputBuffer}, {handOffset, 0}} {
		b := (*bytes.Buffer)(unsafe.Add(unsafe.Pointer(t.Conn), x.at))
		if x.at != 0 && b.Len() == 0 && b.Cap() > x.kept {
			*b = bytes.Buffer{}
		}
	}
}

// tlsTransport is the net.Conn beneath crypto/tls. It forwards to a blocking connection at first,
// and to a non-blocking Conn once TLS runs on an event loop.
type tlsTransport struct {
	net.Conn                     // the blocking connection; nil once TLS runs on an event loop
	loopConn   *Conn             // the non-blocking connection; nil until TLS runs on an event loop
	prefix     []byte            // input that was read before the handshake began
	unsent     []byte            // record data that the socket had no room for, in order
	serverCert *x509.Certificate // the server certificate presented in the handshake, if it was recorded
}

// maxUnsent limits the buffered output. A peer could otherwise make crypto/tls produce replies,
// such as key updates, without ever reading them.
const maxUnsent = 4 * maxRecord

var errUnsentOverflow = errors.New("reactor: too much unsent TLS data: the peer is not reading")

func (f *tlsTransport) Read(p []byte) (int, error) {
	switch {
	case f.loopConn != nil:
		return f.loopConn.readRaw(p)
	case len(f.prefix) > 0:
		n := copy(p, f.prefix)
		f.prefix = f.prefix[n:]
		return n, nil
	}
	return f.Conn.Read(p)
}

// Write accepts all of p. On a loop, it buffers the part that the socket has no room for, up to
// maxUnsent.
func (f *tlsTransport) Write(p []byte) (int, error) {
	if f.loopConn == nil {
		return f.Conn.Write(p)
	}
	if err := f.flush(); err != nil {
		return 0, err
	}
	n := 0
	if len(f.unsent) == 0 {
		var err error
		if n, err = f.loopConn.writeRaw(p); err != nil {
			return n, err
		}
	}
	if len(f.unsent)+len(p)-n > maxUnsent {
		return n, errUnsentOverflow
	}
	f.unsent = append(f.unsent, p[n:]...)
	return len(p), nil
}

// flush sends as much of the buffered output as the socket has room for.
func (f *tlsTransport) flush() error {
	if len(f.unsent) == 0 {
		return nil
	}
	n, err := f.loopConn.writeRaw(f.unsent)
	f.unsent = f.unsent[n:]
	if len(f.unsent) == 0 {
		f.unsent = nil
	}
	return err
}

// SetWriteDeadline does nothing on a loop, where the deadlines of the Conn apply. crypto/tls calls
// it before it sends close_notify.

func (f *tlsTransport) SetWriteDeadline(t time.Time) error {
	if f.loopConn == nil {
		return f.Conn.SetWriteDeadline(t)
	}
	return nil
}

func (f *tlsTransport) LocalAddr() net.Addr {
	if f.loopConn == nil {
		return f.Conn.LocalAddr()
	}
	return f.loopConn.LocalAddr()
}

func (f *tlsTransport) RemoteAddr() net.Addr {
	if f.loopConn == nil {
		return f.Conn.RemoteAddr()
	}
	return f.loopConn.RemoteAddr()
}
