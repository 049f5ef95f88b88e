package servers

import (
	"bytes"
	"errors"
	"io"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/lsnproxy/lsnproxy/internal/auth"
)

// scriptedServer is a fake server connection that returns fixed bytes and discards what is written
// to it.
type scriptedServer struct {
	net.Conn // nil; embedded only to satisfy the interface
	io.Reader
}

func (s *scriptedServer) Read(b []byte) (int, error)  { return s.Reader.Read(b) }
func (s *scriptedServer) Write(b []byte) (int, error) { return len(b), nil }

// login runs a login against the scripted server.
func (s *scriptedServer) login() (*Conn, error) {
	c := &Conn{Conn: s, Peer: &net.TCPAddr{IP: net.IPv4(192, 0, 2, 1)}, ServerParams: make(map[string]string), readBudget: maxLoginBytes}
	e := connector{Login: &Login{User: "app", Password: "open sesame", Database: "postgres"}}
	return c, e.logIn(c)
}

func encodeMessages(t testing.TB, messages ...pgproto3.BackendMessage) []byte {
	t.Helper()
	var all []byte
	for _, m := range messages {
		var err error
		if all, err = m.Encode(all); err != nil {
			t.Fatal(err)
		}
	}
	return all
}

var (
	authOK  = &pgproto3.AuthenticationOk{}
	keyData = &pgproto3.BackendKeyData{ProcessID: 7, SecretKey: []byte{1, 2, 3, 4}}
	ready   = &pgproto3.ReadyForQuery{TxStatus: 'I'}
	sasl    = &pgproto3.AuthenticationSASL{AuthMechanisms: []string{"SCRAM-SHA-256"}}
)

// TestScripted checks that a login succeeds only if the server sends the expected messages in the
// right order.
func TestScripted(t *testing.T) {
	endless := bytes.Repeat(encodeMessages(t, &pgproto3.NoticeResponse{Message: strings.Repeat("x", 1000)}), 2000)
	for name, c := range map[string]struct {
		response []byte
		want     string // a part of the expected error; "" if the login succeeds
	}{
		"all in order":                  {encodeMessages(t, authOK, &pgproto3.ParameterStatus{Name: "a", Value: "b"}, keyData, ready), ""},
		"md5":                           {encodeMessages(t, &pgproto3.AuthenticationMD5Password{Salt: [4]byte{1}}, authOK, keyData, ready), ""},
		"ready before AuthenticationOk": {encodeMessages(t, keyData, ready), "unsupported authentication request"},
		"two requests":                  {encodeMessages(t, &pgproto3.AuthenticationMD5Password{}, &pgproto3.AuthenticationMD5Password{}, authOK, ready), "after authentication"},
		"accepted without a signature":  {encodeMessages(t, sasl, authOK, keyData, ready), "in place of a SCRAM challenge"},
		"a nonce of its own":            {encodeMessages(t, sasl, &pgproto3.AuthenticationSASLContinue{Data: []byte("r=other,s=c2FsdA==,i=4096")}), "nonce mismatch"},
		"PLUS without TLS":              {encodeMessages(t, &pgproto3.AuthenticationSASL{AuthMechanisms: []string{"SCRAM-SHA-256-PLUS", "SCRAM-SHA-256"}}), "non-SSL"},
		"cleartext request":             {encodeMessages(t, &pgproto3.AuthenticationCleartextPassword{}, authOK, keyData, ready), errCleartextRefused.Error()},
		"AuthenticationOk twice":        {encodeMessages(t, authOK, authOK, ready), "after the login"},
		"rows":                          {encodeMessages(t, authOK, &pgproto3.DataRow{}), "after the login"},
		"notices without end":           {append(encodeMessages(t, authOK), endless...), errReadLimit.Error()},
		"closed midway":                 {encodeMessages(t, authOK, keyData), "unexpected EOF"},
		"no process, in version 2":      {[]byte("Ecould not fork new process for connection: no memory\n\x00"), "could not fork new process"},
		"a web server":                  {[]byte("HTTP/1.1 400 Bad Request\r\n\r\n"), "invalid body length"},
	} {
		_, err := (&scriptedServer{Reader: bytes.NewReader(c.response)}).login()
		if (err == nil) != (c.want == "") || err != nil && !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s: %v, want %q", name, err, c.want)
		}
	}
}

// TestDataInjectedAfterSSLResponse checks that cleartext bytes sent after the response to an
// SSLRequest are not mistaken for data received over TLS.
func TestDataInjectedAfterSSLResponse(t *testing.T) {
	injected := encodeMessages(t, authOK, keyData, ready)
	for _, c := range []struct {
		answer string
		tls    TLS
		in     bool
	}{
		{"S", TLS{Mode: Require}, false},
		{"S", TLS{}, false},
		{"E", TLS{}, false},
		{"N", TLS{Mode: Require}, false},
		{"N", TLS{}, true}, // the control: without TLS the injected bytes are a valid login
	} {
		ln, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		ended := make(chan struct{})
		go func() { // exits when the listener is closed
			defer close(ended)
			for {
				conn, err := ln.Accept()
				if err != nil {
					return
				}
				_ = conn.SetDeadline(time.Now().Add(10 * time.Second))
				request := make([]byte, 8)
				_, _ = io.ReadFull(conn, request)
				if bytes.Equal(request, []byte{0, 0, 0, 8, 4, 210, 22, 47}) {
					_, _ = conn.Write(append([]byte(c.answer), injected...))
				}
				_, _ = conn.Read(make([]byte, 1000))
				_ = conn.Close()
			}
		}()
		conn, err := Open(t.Context(), ln.Addr().String(), &Login{User: "app", TLS: &c.tls})
		if err == nil {
			_ = conn.Close()
		}
		if (err == nil) != c.in {
			t.Errorf("after %q, mode %q: %v", c.answer, c.tls.Mode, err)
		}
		_ = ln.Close()
		<-ended
	}
}

// FuzzLogin checks that a login terminates for any server input, and succeeds only after
// AuthenticationOk.
func FuzzLogin(f *testing.F) {
	f.Add(encodeMessages(f, authOK, &pgproto3.ParameterStatus{Name: "server_version", Value: "18"}, keyData, ready))
	f.Add(encodeMessages(f, &pgproto3.AuthenticationMD5Password{Salt: [4]byte{1, 2, 3, 4}}, authOK, keyData, ready))
	f.Add(encodeMessages(f, sasl, &pgproto3.AuthenticationSASLContinue{Data: []byte("r=x,s=c2FsdA==,i=1")}))
	f.Add(encodeMessages(f, &pgproto3.ErrorResponse{Severity: "FATAL", Code: "28P01", Message: "no"}))
	f.Add([]byte("Ecould not fork new process for connection: no memory\n\x00"))
	f.Fuzz(func(t *testing.T, response []byte) {
		c, err := (&scriptedServer{Reader: bytes.NewReader(response)}).login()
		if err == nil && !bytes.Contains(response, encodeMessages(t, authOK)) {
			t.Errorf("let in by %q", response)
		}
		if refused, ok := errors.AsType[*pgconn.PgError](err); ok && refused == nil {
			t.Error("the error is a nil *PgError")
		}
		if err == nil && c.AuthMethod == auth.SCRAM {
			t.Error("a server has guessed the nonce")
		}
	})
}
