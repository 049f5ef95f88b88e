package auth_test

import (
	"bytes"
	"context"
	"crypto"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"math/big"
	"net"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/lsnproxy/lsnproxy/internal/auth"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// scramServer is a minimal PostgreSQL server that only authenticates one client by SCRAM.
type scramServer struct {
	verifier    auth.Verifier
	certificate *tls.Certificate // nil: no TLS
}

// serveLogin handles the startup and authentication of the client on conn.
func (g scramServer) serveLogin(conn net.Conn) (auth.Keys, error) {
	client := pgproto3.NewBackend(conn, conn)
	opening, err := client.ReceiveStartupMessage()
	if err != nil {
		return auth.Keys{}, err
	}
	var binding auth.Binding
	if _, ok := opening.(*pgproto3.SSLRequest); ok {
		if _, err := conn.Write([]byte("S")); err != nil {
			return auth.Keys{}, err
		}
		conn = tls.Server(conn, &tls.Config{Certificates: []tls.Certificate{*g.certificate}})
		client = pgproto3.NewBackend(conn, conn)
		if _, err := client.ReceiveStartupMessage(); err != nil {
			return auth.Keys{}, err
		}
		binding = auth.NewBinding(g.certificate.Leaf)
	}
	keys, err := g.runSCRAM(client, auth.NewServer(g.verifier, g.certificate != nil, binding))
	switch {
	case errors.Is(err, auth.ErrInvalidProof):
		client.Send(&pgproto3.ErrorResponse{Severity: "FATAL", Code: "28P01", Message: err.Error()})
	case err != nil:
		client.Send(&pgproto3.ErrorResponse{Severity: "FATAL", Code: "08P01", Message: err.Error()})
	default:
		client.Send(&pgproto3.AuthenticationOk{})
		client.Send(&pgproto3.ReadyForQuery{TxStatus: 'I'})
	}
	return keys, errors.Join(err, client.Flush())
}

func (g scramServer) runSCRAM(client *pgproto3.Backend, server *auth.Server) (auth.Keys, error) {
	client.Send(&pgproto3.AuthenticationSASL{AuthMechanisms: server.Mechanisms()})
	if err := errors.Join(client.Flush(), client.SetAuthType(pgproto3.AuthTypeSASL)); err != nil {
		return auth.Keys{}, err
	}
	message, err := client.Receive()
	if err != nil {
		return auth.Keys{}, err
	}
	choice, ok := message.(*pgproto3.SASLInitialResponse)
	if !ok {
		return auth.Keys{}, fmt.Errorf("%T for a choice of the mechanism", message)
	}
	challenge, err := server.First(choice.AuthMechanism, choice.Data)
	if err != nil {
		return auth.Keys{}, err
	}
	client.Send(&pgproto3.AuthenticationSASLContinue{Data: challenge})
	if err := errors.Join(client.Flush(), client.SetAuthType(pgproto3.AuthTypeSASLContinue)); err != nil {
		return auth.Keys{}, err
	}
	if message, err = client.Receive(); err != nil {
		return auth.Keys{}, err
	}
	response, ok := message.(*pgproto3.SASLResponse)
	if !ok {
		return auth.Keys{}, fmt.Errorf("%T for a proof", message)
	}
	final, keys, err := server.Final(response.Data)
	if err == nil {
		client.Send(&pgproto3.AuthenticationSASLFinal{Data: final})
	}
	return keys, err
}

// logInWithPgconn makes pgconn log in to g. It returns the keys recovered from pgconn's proof and
// the errors of both sides.
func (g scramServer) logInWithPgconn(t *testing.T, password, options string) (keys auth.Keys, serverErr, clientErr error) {
	t.Helper()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	pgtest.Must(t, err)
	defer func() { _ = listener.Close() }()

	config, err := pgconn.ParseConfig("host=127.0.0.1 user=app dbname=app " + options)
	pgtest.Must(t, err)
	config.Password = password
	config.DialFunc = func(ctx context.Context, _, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "tcp", listener.Addr().String())
	}
	done := make(chan struct{})
	go func() {
		defer close(done)
		conn, err := listener.Accept()
		if err != nil {
			serverErr = err
			return
		}
		keys, serverErr = g.serveLogin(conn)
		_ = conn.Close()
	}()
	conn, clientErr := pgconn.ConnectConfig(pgtest.Soon(t), config)
	<-done
	if clientErr == nil {
		_ = conn.Close(t.Context())
	}
	return keys, serverErr, clientErr
}

// newSelfSignedCert returns a certificate for key that is self-signed with the given algorithm.
func newSelfSignedCert(t *testing.T, key crypto.Signer, algorithm x509.SignatureAlgorithm) *tls.Certificate {
	t.Helper()
	template := &x509.Certificate{SerialNumber: big.NewInt(1), NotAfter: time.Now().Add(time.Hour), SignatureAlgorithm: algorithm}
	raw, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	pgtest.Must(t, err)
	leaf, err := x509.ParseCertificate(raw)
	pgtest.Must(t, err)
	return &tls.Certificate{Certificate: [][]byte{raw}, PrivateKey: key, Leaf: leaf}
}

// TestPgconnLogsIn tests the server side of SCRAM against an independent client, pgconn.
func TestPgconnLogsIn(t *testing.T) {
	const password = "pencil\u00a0u\u0308"
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	pgtest.Must(t, err)
	_, hashless, err := ed25519.GenerateKey(rand.Reader)
	pgtest.Must(t, err)
	sha256 := newSelfSignedCert(t, key, x509.ECDSAWithSHA256)
	verifier, err := auth.ParseVerifier(password)
	pgtest.Must(t, err)

	for _, c := range []struct {
		name, options string
		certificate   *tls.Certificate
		refused       bool
	}{
		{"plain", "sslmode=disable", nil, false},
		{"TLS", "sslmode=require channel_binding=require", sha256, false},
		{"TLS, SHA-384", "sslmode=require channel_binding=require", newSelfSignedCert(t, key, x509.ECDSAWithSHA384), false},
		{"TLS, SHA-512", "sslmode=require channel_binding=require", newSelfSignedCert(t, key, x509.ECDSAWithSHA512), false},
		{"TLS, Ed25519", "sslmode=require", newSelfSignedCert(t, hashless, x509.PureEd25519), false},
		{"TLS, Ed25519, binding required", "sslmode=require channel_binding=require", newSelfSignedCert(t, hashless, x509.PureEd25519), true},
		{"TLS without binding", "sslmode=require channel_binding=disable", sha256, false},
	} {
		g := scramServer{verifier, c.certificate}
		keys, serverErr, clientErr := g.logInWithPgconn(t, password, c.options)
		if (serverErr != nil || clientErr != nil) != c.refused {
			t.Errorf("%s: %v, %v", c.name, serverErr, clientErr)
		}
		if !c.refused && (len(keys.Client) == 0 || bytes.Equal(keys.Client, keys.Server)) {
			t.Errorf("%s: no keys", c.name)
		}
		var refusal *pgconn.PgError
		_, serverErr, clientErr = g.logInWithPgconn(t, "crayon", c.options)
		if !c.refused && (!errors.Is(serverErr, auth.ErrInvalidProof) || !errors.As(clientErr, &refusal) || refusal.Code != "28P01") {
			t.Errorf("%s, with a wrong password: %v, %v", c.name, serverErr, clientErr)
		}
	}
}
