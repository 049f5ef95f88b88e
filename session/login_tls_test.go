package session_test

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/lsnproxy/lsnproxy/internal/auth"
	"github.com/lsnproxy/lsnproxy/internal/certs"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
	"github.com/lsnproxy/lsnproxy/session"
	"github.com/lsnproxy/lsnproxy/wire"
)

// newTLSSettings writes a certificate for localhost to files, and returns a settings change that enables
// TLS with it.
func newTLSSettings(t testing.TB) (change func(*settings), keeper *certs.Store, files certs.Pair) {
	t.Helper()
	dir := t.TempDir()
	files = certs.Pair{Certificate: filepath.Join(dir, "proxy.crt"), Key: filepath.Join(dir, "proxy.key")}
	writeNewCert(t, files)
	keeper, err := certs.Open(certs.Options{Pairs: []certs.Pair{files}})
	if err != nil {
		t.Fatal(err)
	}
	return func(s *settings) { s.session.TLS = session.TLS{Config: keeper.Config, Genuine: true} }, keeper, files
}

// writeNewCert writes a new certificate for localhost and its key to files.
func writeNewCert(t testing.TB, files certs.Pair) {
	t.Helper()
	made, err := certs.NewSelfSigned("localhost", "127.0.0.1")
	if err != nil {
		t.Fatal(err)
	}
	key, err := x509.MarshalPKCS8PrivateKey(made.PrivateKey)
	if err != nil {
		t.Fatal(err)
	}
	for name, block := range map[string]*pem.Block{
		files.Certificate: {Type: "CERTIFICATE", Bytes: made.Certificate[0]}, files.Key: {Type: "PRIVATE KEY", Bytes: key},
	} {
		if err := os.WriteFile(name, pem.EncodeToMemory(block), 0o600); err != nil {
			t.Fatal(err)
		}
	}
}

func startEncrypted(t testing.TB, more func(*settings)) (p *proxy, keeper *certs.Store, files certs.Pair) {
	t.Helper()
	change, keeper, files := newTLSSettings(t)
	p = startProxy(t, sharedCluster(t), func(s *settings) {
		change(s)
		if more != nil {
			more(s)
		}
	})
	p.awaitFollowers(t, 2)
	return p, keeper, files
}

// requireSCRAM makes the proxy require SCRAM authentication from every client.
func requireSCRAM(s *settings) {
	s.session.Passwords = map[string]string{"postgres": "secret"}
	s.session.Auth.Method = auth.SCRAM
}

// dialDirectTLS connects with direct TLS, without an SSLRequest, and offers the given ALPN protocols.
func (p *proxy) dialDirectTLS(t testing.TB, protocols ...string) (*tls.Conn, error) {
	t.Helper()
	c := tls.Client(dialTCP(t, p.addr), &tls.Config{InsecureSkipVerify: true, NextProtos: protocols})
	_ = c.SetDeadline(time.Now().Add(20 * time.Second))
	err := c.Handshake()
	_ = c.SetDeadline(time.Time{})
	return c, err
}

// dialRawTLS is dialRaw over TLS.
func (p *proxy) dialRawTLS(t testing.TB) *rawClient {
	t.Helper()
	c, err := p.dialDirectTLS(t, "postgresql")
	if err != nil {
		t.Fatal(err)
	}
	r := &rawClient{t: t, Frontend: pgproto3.NewFrontend(c, c), conn: c}
	r.Send(&pgproto3.StartupMessage{
		ProtocolVersion: pgproto3.ProtocolVersion30, Parameters: map[string]string{"user": "postgres", "database": "postgres"},
	})
	r.flush()
	r.untilReady()
	return r
}

func TestTLSWithLibpq(t *testing.T) {
	t.Parallel()
	var log logBuffer
	p, _, files := startEncrypted(t, func(s *settings) {
		requireSCRAM(s)
		s.session.Log = slog.New(slog.NewTextHandler(&log, nil))
	})
	foreign := certs.Pair{Certificate: filepath.Join(t.TempDir(), "other.crt"), Key: filepath.Join(t.TempDir(), "other.key")}
	writeNewCert(t, foreign)
	host, port, err := net.SplitHostPort(p.addr)
	if err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct{ with, want string }{
		{"sslmode=disable", "plain"},
		{"sslmode=prefer", "TLS"},
		{"sslmode=require channel_binding=require", "TLS"},
		{"sslmode=verify-full channel_binding=require sslrootcert=" + files.Certificate, "TLS"},
		{"sslmode=verify-full sslrootcert=" + foreign.Certificate, "certificate verify failed"},
	} {
		psql := exec.Command("psql", "-XAtc", `\conninfo`, "-c", "select 6 * 7",
			fmt.Sprintf("host=localhost hostaddr=%s port=%s user=postgres password=secret dbname=postgres %s", host, port, c.with))
		psql.Env = append(os.Environ(), "HOME="+t.TempDir(), "LC_ALL=C")
		out, err := psql.CombinedOutput()
		got := string(out)
		if err == nil && strings.Contains(got, "\n42\n") {
			got = "plain"
			if bytes.Contains(out, []byte("TLSv1.3")) { // \conninfo prints a sentence, or a table since psql 18
				got = "TLS"
			}
		}
		if !strings.Contains(got, c.want) {
			t.Errorf("%s: %s, want %s", c.with, got, c.want)
		}
	}
	eventually(t, "a log line for the failed handshake", func() bool {
		return len(log.linesContaining("TLS handshake with client failed", "rejected the certificate")) == 1
	})
}

// TestCertificateChangesBeforeLogin checks that channel binding uses the certificate of the
// connection's own handshake, even if the certificate has been reloaded since.
func TestCertificateChangesBeforeLogin(t *testing.T) {
	t.Parallel()
	p, keeper, files := startEncrypted(t, requireSCRAM)
	config, err := pgx.ParseConfig(strings.Replace(p.url("channel_binding=require"), "sslmode=disable", "sslmode=require", 1))
	if err != nil {
		t.Fatal(err)
	}
	config.Password = "secret"
	changed := 0
	config.AfterNetConnect = func(_ context.Context, _ *pgconn.Config, c net.Conn) (net.Conn, error) {
		old := keeper.Config()
		writeNewCert(t, files)
		if err := keeper.Reload(); err != nil || keeper.Config() == old {
			t.Errorf("no new certificate: %v", err)
		}
		changed++
		return c, nil
	}
	for range 2 {
		conn, err := pgx.ConnectConfig(t.Context(), config)
		if err != nil {
			t.Fatal(err)
		}
		mustExec(t, conn, "select 1")
		if err := conn.Close(t.Context()); err != nil {
			t.Error(err)
		}
	}
	if changed != 2 {
		t.Errorf("the certificate changed %d times", changed)
	}
}

// TestDirectTLS checks that a direct TLS client must negotiate the protocol by ALPN, as in
// PostgreSQL.
func TestDirectTLS(t *testing.T) {
	t.Parallel()
	p, _, _ := startEncrypted(t, nil)
	p.dialRawTLS(t).expect(query("select 1"), "RowDescription", "DataRow 1", "CommandComplete SELECT 1", "ReadyForQuery I")
	if _, err := p.dialDirectTLS(t, "http/1.1"); err == nil || !strings.Contains(err.Error(), "no application protocol") {
		t.Errorf("as another protocol: %v", err)
	}
	c, err := p.dialDirectTLS(t)
	if err == nil {
		_ = c.SetReadDeadline(time.Now().Add(20 * time.Second))
		_, err = c.Read(make([]byte, 1))
	}
	if err != io.EOF && !isReset(err) {
		t.Errorf("as no protocol: %v", err)
	}
	plain := startProxy(t, sharedCluster(t), nil)
	if _, err := plain.dialDirectTLS(t, "postgresql"); err == nil || isTimeout(err) {
		t.Errorf("where there is no TLS: %v", err)
	}
}

func isReset(err error) bool { return err != nil && strings.Contains(err.Error(), "reset by peer") }

// TestCleartextAfterSSLRequestIsRejected checks that data sent together with an SSLRequest is
// rejected, because a man in the middle may have injected it (CVE-2021-23214). As a control, a
// client that waits for the response can complete the handshake.
func TestCleartextAfterSSLRequestIsRejected(t *testing.T) {
	t.Parallel()
	p, _, _ := startEncrypted(t, nil)
	request := wireBytes(&pgproto3.SSLRequest{})
	startup := wireBytes(&pgproto3.StartupMessage{ProtocolVersion: pgproto3.ProtocolVersion30, Parameters: map[string]string{"user": "postgres"}})
	c := dialTCP(t, p.addr)
	_ = c.SetDeadline(time.Now().Add(20 * time.Second))
	if _, err := c.Write(append(request, startup...)); err != nil {
		t.Fatal(err)
	}
	got, err := io.ReadAll(c)
	if len(got) == 0 && !isReset(err) || len(got) > 0 && (got[0] != 'E' || !bytes.Contains(got, []byte("08P01"))) {
		t.Errorf("answered %q, %v", got, err)
	}
	c = dialTCP(t, p.addr)
	if _, err := c.Write(request); err != nil {
		t.Fatal(err)
	}
	answer := make([]byte, 1)
	if _, err := io.ReadFull(c, answer); err != nil || answer[0] != 'S' {
		t.Fatalf("answered %q, %v", answer, err)
	}
	if err := tls.Client(c, &tls.Config{InsecureSkipVerify: true}).Handshake(); err != nil {
		t.Error(err)
	}
}

// TestTLSRequired checks that if TLS is required, an unencrypted login is refused but an
// unencrypted cancel request is accepted.
func TestTLSRequired(t *testing.T) {
	t.Parallel()
	p, _, _ := startEncrypted(t, func(s *settings) { s.session.TLS.Require = true })
	_, err := pgx.Connect(t.Context(), p.url(""))
	if sqlState(err) != "28000" || !strings.Contains(err.Error(), `no pg_hba.conf entry for host "127.0.0.1", user "postgres", database "postgres", no encryption`) {
		t.Errorf("without TLS: %v", err)
	}
	conn, err := pgx.Connect(t.Context(), strings.Replace(p.url("application_name=tlscancel"), "sslmode=disable", "sslmode=require", 1))
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = conn.Close(t.Context()) }()
	ended := make(chan error, 1)
	go func() {
		_, err := conn.Exec(t.Context(), "select pg_sleep(60)")
		ended <- err
	}()
	awaitRunning(t, sharedCluster(t), "tlscancel")
	cancel := wire.AppendCancelRequest(nil, conn.PgConn().PID(), conn.PgConn().SecretKey())
	if _, err := dialTCP(t, p.addr).Write(cancel); err != nil {
		t.Fatal(err)
	}
	if err := <-ended; sqlState(err) != "57014" {
		t.Errorf("unencrypted cancel request: %v", err)
	}
}

// TestTLSClientThatDoesNotRead is TestClientThatDoesNotRead over TLS.
func TestTLSClientThatDoesNotRead(t *testing.T) {
	pgtest.Long(t)
	p, _, _ := startEncrypted(t, nil)
	r := p.dialRawTLS(t)
	before := memoryInUse()
	r.SendQuery(&pgproto3.Query{String: "select repeat('x', 100000) from generate_series(1, 1000)"})
	r.flush()
	awaitBuffersFull(t, r.conn.(*tls.Conn).NetConn())
	if grown := int64(memoryInUse()) - int64(before); grown > 4<<20 {
		t.Errorf("the proxy's memory has grown by %d bytes", grown)
	}
	rows := 0
	for _, line := range r.untilReady() {
		if line == "DataRow (100000 bytes)" {
			rows++
		}
	}
	if rows != 1000 {
		t.Errorf("%d rows", rows)
	}
}

// TestIdleTLSClients bounds the memory of an idle TLS client that has sent and received more than
// one TLS record. The test drops the client-side TLS state so that it is not counted.
func TestIdleTLSClients(t *testing.T) {
	pgtest.Long(t)
	const clients, most = 500, 20 << 10
	p, _, _ := startEncrypted(t, nil)
	p.awaitCatalog(t) // a later catalog load would distort the measurement
	p.dialRawTLS(t)
	before := memoryInUse()
	ends := make([]net.Conn, clients)
	for i := range ends {
		r := p.dialRawTLS(t)
		r.exchange(query("select length('" + strings.Repeat("x", 20<<10) + "'), repeat('y', 20000)"))
		ends[i] = r.conn.(*tls.Conn).NetConn()
	}
	eventually(t, "no tasks for idle clients", func() bool { return countTasks(p) == 0 })
	each := (int64(memoryInUse()) - int64(before)) / clients
	t.Logf("%d bytes for each of %d idle clients", each, clients)
	if each > most {
		t.Errorf("more than %d", most)
	}
	runtime.KeepAlive(ends)
}

// dialStalledHandshake returns a connection that has sent an SSLRequest and never starts the handshake.
func (p *proxy) dialStalledHandshake(t *testing.T) net.Conn {
	t.Helper()
	c := dialTCP(t, p.addr)
	_ = c.SetDeadline(time.Now().Add(20 * time.Second))
	if _, err := c.Write(wireBytes(&pgproto3.SSLRequest{})); err != nil {
		t.Fatal(err)
	}
	if _, err := io.ReadFull(c, make([]byte, 1)); err != nil {
		t.Fatal(err)
	}
	return c
}

// TestStuckHandshakeEnds checks that a stalled handshake is closed at the login timeout.
func TestStuckHandshakeEnds(t *testing.T) {
	t.Parallel()
	p, _, _ := startEncrypted(t, func(s *settings) { s.session.LoginTimeout = 300 * time.Millisecond })
	if _, err := io.Copy(io.Discard, p.dialStalledHandshake(t)); isTimeout(err) {
		t.Error("the client is still there")
	}
}

// TestStuckHandshakesMakeRoom checks that stalled handshakes are closed when too many clients are
// waiting to authenticate.
func TestStuckHandshakesMakeRoom(t *testing.T) {
	t.Parallel()
	p, _, _ := startEncrypted(t, func(s *settings) {
		s.session.LoginTimeout = time.Minute
		s.session.Auth.Strangers = 3
	})
	first := p.dialStalledHandshake(t)
	eventuallyWithin(t, 10*time.Second, "the first to be sent away", func() bool {
		p.dialStalledHandshake(t)
		_ = first.SetReadDeadline(time.Now().Add(20 * time.Millisecond))
		_, err := io.Copy(io.Discard, first)
		return !isTimeout(err)
	})
}

// TestAbortedHandshakes checks that handshakes aborted at any point leak neither goroutines nor
// memory.
func TestAbortedHandshakes(t *testing.T) { abortHandshakes(t, 500) }

func abortHandshakes(t *testing.T, times int) {
	p, _, _ := startEncrypted(t, func(s *settings) { s.silence() })
	abort := func(n int) {
		c, err := net.Dial("tcp", p.addr)
		if err != nil {
			t.Fatal(err)
		}
		defer func() { _ = c.Close() }()
		_ = c.SetDeadline(time.Now().Add(20 * time.Second))
		if _, err := c.Write(wireBytes(&pgproto3.SSLRequest{})); err != nil {
			t.Fatal(err)
		}
		if _, err := io.ReadFull(c, make([]byte, 1)); err != nil {
			t.Fatal(err)
		}
		_ = tls.Client(&truncatingConn{Conn: c, left: n % 700}, &tls.Config{InsecureSkipVerify: true}).Handshake()
	}
	settle := func() {
		eventually(t, "all clients gone", func() bool { return p.server.Stat().Connected == 0 && countTasks(p) == 0 })
	}
	for n := range 200 {
		abort(n * 7)
	}
	settle()
	goroutines, before := runtime.NumGoroutine(), memoryInUse()
	for n := range times {
		abort(n)
	}
	settle()
	eventually(t, "no goroutine left", func() bool { return runtime.NumGoroutine() <= goroutines+2 })
	if grown := int64(memoryInUse()) - int64(before); grown > 4<<20 {
		t.Errorf("%d handshakes have left %d bytes", times, grown)
	}
}

// truncatingConn is a connection that closes itself after left bytes have been written.
type truncatingConn struct {
	net.Conn
	left int
}

func (b *truncatingConn) Write(p []byte) (int, error) {
	n, err := b.Conn.Write(p[:min(len(p), b.left)])
	b.left -= n
	if err == nil && n < len(p) {
		_ = b.Conn.Close()
		err = errors.New("broken off")
	}
	return n, err
}

// FuzzFirstBytes looks for input from an unauthenticated client that causes a panic, a hang, or a
// successful login.
func FuzzFirstBytes(f *testing.F) {
	request := wireBytes(&pgproto3.SSLRequest{})
	startup := startupMessageFor("postgres")
	hello := clientHelloRecord()
	for _, b := range [][]byte{
		nil, request, wireBytes(&pgproto3.GSSEncRequest{}), startup, hello, append(bytes.Clone(request), hello...), append(bytes.Clone(request), startup...),
		hello[:50], append(bytes.Clone(hello), hello...),
		{0x16},
		{0x16, 3, 1, 0, 0},
		{0x80, 0x2e, 1, 0, 2},
		wire.AppendCancelRequest(nil, 1, []byte("none")),
		slices.Concat(startup, wireBytes(&pgproto3.SASLInitialResponse{AuthMechanism: "SCRAM-SHA-256", Data: []byte("n,,n=,r=x")},
			&pgproto3.SASLResponse{Data: []byte("c=biws,r=x,p=AAAA")}, &pgproto3.Query{String: "SELECT 1"})),
		slices.Concat(startupMessageFor("hashed"), wireBytes(&pgproto3.PasswordMessage{Password: "md5secret"}, &pgproto3.Query{String: "SELECT 1"})),
	} {
		f.Add(b, true)
		f.Add(b, false)
	}
	p, _, _ := startEncrypted(f, func(s *settings) {
		s.silence()
		requireSCRAM(s)
		s.session.Passwords["hashed"] = "secret"
		s.session.Auth.Rules = []auth.Rule{{Users: []string{"hashed"}, Method: auth.MD5}}
	})
	in := []byte("R\x00\x00\x00\x08\x00\x00\x00\x00") // AuthenticationOk
	f.Fuzz(func(t *testing.T, first []byte, pauses bool) {
		c := dialTCP(t, p.addr)
		_ = c.SetDeadline(time.Now().Add(20 * time.Second))
		if rest, asks := bytes.CutPrefix(first, request); asks && pauses { // act as a client that waits for the response to its SSLRequest
			_, _ = c.Write(request)
			_, _ = c.Read(make([]byte, 1))
			first = rest
		}
		_, _ = c.Write(first)
		_ = c.(*net.TCPConn).CloseWrite()
		answer, err := io.ReadAll(c)
		if isTimeout(err) {
			t.Fatalf("neither answered nor dropped: %q", first)
		}
		if bytes.Contains(answer, in) {
			t.Fatalf("let in by %q", first)
		}
		if n := p.server.Stat().Panics; n > 0 {
			t.Fatalf("%d panics by %q", n, first)
		}
	})
}

func startupMessageFor(user string) []byte {
	return wireBytes(&pgproto3.StartupMessage{ProtocolVersion: pgproto3.ProtocolVersion30, Parameters: map[string]string{"user": user}})
}

// clientHelloRecord returns a TLS ClientHello record.
func clientHelloRecord() []byte {
	near, far := net.Pipe()
	go func() { // ends with the pipe
		_ = tls.Client(near, &tls.Config{InsecureSkipVerify: true, NextProtos: []string{"postgresql"}}).Handshake()
	}()
	defer func() { _ = near.Close() }()
	b := make([]byte, 16<<10)
	n, err := far.Read(b)
	if err != nil {
		panic(err)
	}
	return b[:n]
}
