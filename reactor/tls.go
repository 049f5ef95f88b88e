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

// TLS is one end of a TLS connection. It can begin on a blocking connection of package
// net, which it is then itself, and go on on a loop: TakeTLS takes it from there, and
// Loop.AdoptTLS makes it a Conn like any other. crypto/tls does not notice, since it
// stands on a socket that can be exchanged below it.
//
// On a loop crypto/tls never waits, but for the handshake. So nothing that it locks is
// held while a task is parked, and what it writes is taken whole: of a record that is
// cut off the peer could make nothing.
type TLS struct {
	*tls.Conn
	transport tlsTransport

	// On a loop.
	mayHaveData bool    // crypto/tls may hold something that has come, or an error
	hasPeeked   bool    // first has been read and nobody has got it
	peeked      [1]byte // by Readable
	writeClosed bool    // by CloseWrite
}

// NewTLS makes a TLS connection on c; client says which side it is.
func NewTLS(c net.Conn, config *tls.Config, client bool) *TLS {
	t := &TLS{transport: tlsTransport{Conn: c}}
	if client {
		t.Conn = tls.Client(&t.transport, config)
	} else {
		t.Conn = tls.Server(&t.transport, config)
	}
	return t
}

// Handshake shakes hands, on a blocking connection.
func (t *TLS) Handshake(ctx context.Context) error { return t.HandshakeContext(ctx) }

// TakeTLS is Take for a TLS connection after its handshake: the descriptor is for AdoptTLS.
// In between t is of no use.
func TakeTLS(t *TLS) (fd int, err error) { return Take(t.transport.Conn) }

// AdoptTLS is Adopt for a descriptor of TakeTLS.
func (l *Loop) AdoptTLS(fd int, t *TLS) (*Conn, error) {
	c, err := l.Adopt(fd)
	if err != nil {
		return nil, err
	}
	c.enableTLS(t)
	return c, nil
}

// StartTLS shakes hands as a server, for the task that calls it, within the deadlines of the
// connection. From then on all that is read and written is encrypted. begun is what was read of
// the client's first record. After an error the connection is good for nothing but to be closed.
func (c *Conn) StartTLS(config *tls.Config, prefix ...byte) error {
	t := NewTLS(c, config, false)
	t.transport.prefix = prefix // which is over before the handshake is: the client waits for an answer
	if err := t.Handshake(context.Background()); err != nil {
		return err
	}
	c.enableTLS(t)
	return nil
}

// Show notes that a server is about to show cert in the handshake that hello begins, for
// Conn.Certificate, and returns it with a key that signs off the loop if that takes long. It is
// for GetCertificate of a tls.Config.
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

// offloadedSigner signs on a goroutine of its own: by RSA that takes a millisecond.
type offloadedSigner struct {
	crypto.Signer
	task *Task
}

func (o offloadedSigner) Sign(random io.Reader, digest []byte, opts crypto.SignerOpts) (signature []byte, err error) {
	o.task.Offload(func() { signature, err = o.Signer.Sign(random, digest, opts) })
	return signature, err
}

// Certificate is what the peer was shown in the handshake, if Show was told; else nil.
func (c *Conn) Certificate() *x509.Certificate {
	if c.tls == nil {
		return nil
	}
	return c.tls.transport.serverCert
}

// enableTLS puts t between c and whoever uses it.
func (c *Conn) enableTLS(t *TLS) {
	t.transport.Conn, t.transport.prefix, t.transport.loopConn = nil, nil, c
	t.mayHaveData = true
	c.tls = t
}

// TLS tells of the connection's encryption; nil: there is none.
func (c *Conn) TLS() *tls.ConnectionState {
	if c.tls == nil {
		return nil
	}
	state := c.tls.ConnectionState()
	return &state
}

// isReadable reports whether a read tells something. That bytes have come does not say so: they
// may be half a record, or one that is for crypto/tls alone. So a byte is read ahead.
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

// tryRead is TryRead: all that has come, whatever records it came in.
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
			break // crypto/tls says it again if it is for good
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

// maxRecord is the most that one record carries (RFC 8446, 5.1).
const maxRecord = 16 << 10

// tryWrite is TryWrite. What it reports as written is with the kernel but for the end of the
// last record, and that goes before anything else is taken.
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

// flushUnsent sends what is left of records, once the socket has room, and reports whether there
// is more than that needs, or an error to be told.
func (t *TLS) flushUnsent() bool {
	err := t.transport.flush()
	if t.writeClosed && len(t.transport.unsent) == 0 {
		_ = t.transport.loopConn.loop.poller.closeWrite(t.transport.loopConn)
	}
	return err != nil || len(t.transport.unsent) == 0
}

// closeWrite ends the outgoing direction, and reports whether everything is sent.
func (t *TLS) closeWrite() bool {
	t.writeClosed = true
	_ = t.CloseWrite()
	return len(t.transport.unsent) == 0
}

// sendCloseNotify tells the peer that the connection ends, if there is room for that.
func (t *TLS) sendCloseNotify() {
	if c := t.transport.loopConn; c.loop != nil && c.Writable() && !c.Dead() && len(t.transport.unsent) == 0 {
		_ = t.CloseWrite()
	}
}

// crypto/tls keeps for good the memory that the handshake has needed, and the longest record
// since. An idle connection gives it back, where this Go has it in the same place.
var rawInputOffset, handOffset = tlsBufferOffset("rawInput"), tlsBufferOffset("hand")

// tlsBufferOffset is where in a tls.Conn a buffer lies; 0: there is none of that name.
func tlsBufferOffset(name string) uintptr {
	field, ok := reflect.TypeFor[tls.Conn]().FieldByName(name)
	if !ok || field.Type != reflect.TypeFor[bytes.Buffer]() {
		return 0
	}
	return field.Offset
}

// maxKeptInputBuffer is a buffer that most requests fit in, which is kept.
const maxKeptInputBuffer = 4 << 10

// releaseBuffers gives back what crypto/tls does not need while nothing comes.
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

// tlsTransport is what crypto/tls stands on: first a connection that waits, then one on a loop that
// does not.
type tlsTransport struct {
	net.Conn                     // the first
	loopConn   *Conn             // the second
	prefix     []byte            // was read before crypto/tls came
	unsent     []byte            // of records, in the order in which they were written
	serverCert *x509.Certificate // to the peer
}

// maxUnsent bounds what a peer can make crypto/tls say that does not read it.
const maxUnsent = 4 * maxRecord

var errUnsentOverflow = errors.New("reactor: the peer asks for answers and does not read them")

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

// Write takes all of p: what the socket has no room for is sent later.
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

// flush sends what there is room for of what is unsent.
func (f *tlsTransport) flush() error {
	if len(f.unsent) == 0 {
		return nil
	}
	n, err := f.loopConn.writeRaw(f.unsent)
	if f.unsent = f.unsent[n:]; len(f.unsent) == 0 {
		f.unsent = nil
	}
	return err
}

// On a loop the deadlines are those of the Conn. crypto/tls sets one to say goodbye.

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
