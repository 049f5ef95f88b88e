//go:build linux

package reactor_test

import (
	"bytes"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/rsa"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"io"
	"math/big"
	"net"
	"os"
	"sync"
	"testing"
	"time"

	"github.com/lsnproxy/lsnproxy/reactor"
)

// certificate returns a self-signed certificate for localhost, and a pool that trusts it.
var certificate = sync.OnceValues(func() (tls.Certificate, *x509.CertPool) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		panic(err)
	}
	template := &x509.Certificate{
		SerialNumber: big.NewInt(1),
		DNSNames:     []string{"localhost"},
		NotBefore:    time.Now().Add(-time.Hour),
		NotAfter:     time.Now().Add(time.Hour),
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, &key.PublicKey, key)
	if err != nil {
		panic(err)
	}
	leaf, err := x509.ParseCertificate(der)
	if err != nil {
		panic(err)
	}
	pool := x509.NewCertPool()
	pool.AddCert(leaf)
	return tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key}, pool
})

func serverTLS(c net.Conn) *tls.Conn {
	own, _ := certificate()
	return tls.Server(c, &tls.Config{Certificates: []tls.Certificate{own}})
}

func clientTLS(c net.Conn) *tls.Conn {
	_, pool := certificate()
	return tls.Client(c, &tls.Config{RootCAs: pool, ServerName: "localhost"})
}

// Ten megabytes are sent in each direction at once through crypto/tls, with a loop as the server,
// the client or both. On a loop, one task reads while another writes.
func TestTLSBothWays(t *testing.T) {
	for _, role := range []string{"server", "client", "both"} {
		t.Run(role, func(t *testing.T) {
			e := newEngine(t, reactor.Options{Loops: 2})
			l := e.Loops()[0]
			fd, peer := tcpPair(t)
			var far net.Conn = peer
			conns := make(chan net.Conn, 1)
			l.Post(func() { conns <- adopt(t, l, fd) })
			near := <-conns
			var nearTLS, farTLS *tls.Conn
			if role == "client" {
				nearTLS, farTLS = clientTLS(near), serverTLS(far)
			} else {
				nearTLS, farTLS = serverTLS(near), clientTLS(far)
			}
			done := []<-chan struct{}{startTask(t, l, func(task *reactor.Task) { exchangeOnLoop(t, task, nearTLS) })}
			if role == "both" {
				other := e.Loops()[1]
				fd, err := reactor.Take(far)
				if err != nil {
					t.Fatal(err)
				}
				done = append(done, startTask(t, other, func(task *reactor.Task) {
					exchangeOnLoop(t, task, clientTLS(adopt(t, other, fd)))
				}))
			} else {
				exchangeBlocking(t, farTLS)
			}
			for _, d := range done {
				waitDone(t, d)
			}
		})
	}
}

var tenMegabytes = patternBytes(10 << 20)

// exchangeOnLoop sends and receives ten megabytes. The calling task reads while a second task
// writes.
func exchangeOnLoop(t *testing.T, task *reactor.Task, c *tls.Conn) {
	c.SetDeadline(time.Now().Add(30 * time.Second))
	if err := c.Handshake(); err != nil {
		t.Errorf("handshake: %v", err)
		return
	}
	me, written := task.Waker(), false
	task.Loop().Start(runnerFunc(func(*reactor.Task) {
		if _, err := c.Write(tenMegabytes); err != nil {
			t.Errorf("write: %v", err)
		}
		written = true
		me.Wake()
	}))
	got := make([]byte, len(tenMegabytes))
	if _, err := io.ReadFull(c, got); err != nil || !bytes.Equal(got, tenMegabytes) {
		t.Errorf("read: %v", err)
	}
	for !written {
		task.Wait(time.Time{})
	}
	if err := c.CloseWrite(); err != nil {
		t.Errorf("close write: %v", err)
	}
	if n, err := c.Read(got); n != 0 || err != io.EOF {
		t.Errorf("read at the end: %d, %v", n, err)
	}
	if err := c.Close(); err != nil {
		t.Errorf("close: %v", err)
	}
}

// exchangeBlocking is like exchangeOnLoop for a connection of package net.
func exchangeBlocking(t *testing.T, c *tls.Conn) {
	c.SetDeadline(time.Now().Add(30 * time.Second))
	if err := c.Handshake(); err != nil {
		t.Errorf("far handshake: %v", err)
		return
	}
	var writer sync.WaitGroup
	writer.Go(func() {
		if _, err := c.Write(tenMegabytes); err != nil {
			t.Errorf("far write: %v", err)
		}
		c.CloseWrite()
	})
	got, err := io.ReadAll(c)
	if err != nil || !bytes.Equal(got, tenMegabytes) {
		t.Errorf("far read %d bytes, %v", len(got), err)
	}
	writer.Wait()
	c.Close()
}

func TestTLSDeadlines(t *testing.T) {
	e := newEngine(t, reactor.Options{})
	l := e.Loops()[0]

	// A client that sends nothing must not hold a handshake open.
	silent, _ := tcpPair(t)
	waitDone(t, startTask(t, l, func(*reactor.Task) {
		c := serverTLS(adopt(t, l, silent))
		defer c.Close()
		c.SetDeadline(time.Now().Add(10 * time.Millisecond))
		if err := c.Handshake(); !errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("handshake: %v", err)
		}
	}))

	// A read that timed out, and one that would have parked, can be repeated.
	fd, peer := tcpPair(t)
	speak := make(chan string)
	go func() {
		c := clientTLS(peer)
		for s := range speak {
			c.Write([]byte(s))
		}
		c.Close()
	}()
	waitDone(t, startTask(t, l, func(task *reactor.Task) {
		raw := adopt(t, l, fd)
		c := serverTLS(raw)
		defer c.Close()
		b := make([]byte, 100)
		task.Offload(func() { speak <- "one" }) // the client's handshake waits for the server's
		expect := func(want string) {
			t.Helper()
			if n, err := c.Read(b); string(b[:n]) != want || err != nil {
				t.Errorf("read %q, %v, want %q", b[:n], err, want)
			}
		}
		expect("one")
		c.SetReadDeadline(time.Now().Add(10 * time.Millisecond))
		if _, err := c.Read(b); !errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("read: %v", err)
		}
		c.SetReadDeadline(time.Time{})
		task.Offload(func() { speak <- "two" })
		expect("two")

		raw.SetNonpark(true)
		if n, err := c.Read(b); n != 0 || !errors.Is(err, reactor.ErrAgain) {
			t.Errorf("read where nothing is: %d, %v", n, err)
		}
		task.Offload(func() { speak <- "three" })
		for {
			task.Wait(time.Time{}, reactor.Interest{Conn: raw})
			n, err := c.Read(b[:2]) // the rest stays inside crypto/tls
			if errors.Is(err, reactor.ErrAgain) {
				continue
			}
			if string(b[:n]) != "th" || err != nil {
				t.Errorf("read %q, %v", b[:n], err)
			}
			break
		}
		expect("ree")
		if _, err := c.Read(b); !errors.Is(err, reactor.ErrAgain) {
			t.Errorf("read where nothing is any more: %v", err)
		}
		raw.SetNonpark(false)
		close(speak)
		if n, err := c.Read(b); n != 0 || err != io.EOF {
			t.Errorf("read at the end: %d, %v", n, err)
		}
	}))
}

// StartTLS signs with an RSA key off the loop, records the server certificate, and accepts a
// ClientHello whose first bytes were already read.
func TestStartTLS(t *testing.T) {
	key, err := rsa.GenerateKey(rand.Reader, 2048)
	if err != nil {
		t.Fatal(err)
	}
	template := &x509.Certificate{SerialNumber: big.NewInt(2), DNSNames: []string{"localhost"}, NotAfter: time.Now().Add(time.Hour)}
	der, err := x509.CreateCertificate(rand.Reader, template, template, &key.PublicKey, key)
	if err != nil {
		t.Fatal(err)
	}
	leaf, err := x509.ParseCertificate(der)
	if err != nil {
		t.Fatal(err)
	}
	signed := 0
	own := tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key, Leaf: leaf}
	config := &tls.Config{GetCertificate: func(hello *tls.ClientHelloInfo) (*tls.Certificate, error) {
		shown := reactor.Show(hello, &own)
		if _, onLoop := shown.PrivateKey.(*rsa.PrivateKey); !onLoop {
			signed++
		}
		return shown, nil
	}}
	l := newEngine(t, reactor.Options{}).Loops()[0]
	fd, peer := tcpPair(t)
	done := startTask(t, l, func(task *reactor.Task) {
		c := adopt(t, l, fd)
		defer c.Close()
		if c.TLS() != nil || c.Certificate() != nil {
			t.Error("encrypted before the handshake")
		}
		begun := make([]byte, 10)
		n, err := c.Read(begun)
		if err != nil {
			t.Error(err)
		}
		if err := c.StartTLS(config, begun[:n]...); err != nil {
			t.Error(err)
			return
		}
		if state := c.TLS(); state == nil || state.Version != tls.VersionTLS13 || !c.Certificate().Equal(leaf) {
			t.Errorf("after the handshake: %+v", state)
		}
		b := make([]byte, 10)
		if n, err := c.Read(b); string(b[:n]) != "hello" || err != nil {
			t.Errorf("read %q, %v", b[:n], err)
		}
	})
	c := tls.Client(peer, &tls.Config{InsecureSkipVerify: true})
	if _, err := c.Write([]byte("hello")); err != nil {
		t.Fatal(err)
	}
	waitDone(t, done)
	if signed != 1 {
		t.Errorf("signed off the loop %d times", signed)
	}
}
