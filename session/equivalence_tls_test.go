package session_test

import (
	"crypto/tls"
	"encoding/binary"
	"io"
	"net"
	groups "sync" // this package declares a variable named sync
	"sync/atomic"
	"testing"

	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/lsnproxy/lsnproxy/internal/auth"
	"github.com/lsnproxy/lsnproxy/internal/testkit/equivalence"
	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// startTLSTunnel accepts cleartext connections and forwards each to addr over TLS. It returns its listening
// address.
func startTLSTunnel(t testing.TB, addr string) string {
	t.Helper()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	var all groups.WaitGroup
	var over atomic.Bool
	t.Cleanup(func() {
		over.Store(true)
		_ = ln.Close()
		all.Wait()
	})
	all.Go(func() {
		for {
			near, err := ln.Accept()
			if err != nil {
				if !over.Load() {
					t.Errorf("tunnel: %v", err)
				}
				return
			}
			all.Go(func() { forwardOverTLS(near, addr) })
		}
	})
	return ln.Addr().String()
}

// forwardOverTLS forwards one connection over TLS until both sides have closed. If the proxy requires a
// password, it authenticates as the superuser.
func forwardOverTLS(near net.Conn, addr string) {
	defer func() { _ = near.Close() }()
	below, err := net.Dial("tcp", addr)
	if err != nil {
		return
	}
	defer func() { _ = below.Close() }()
	far := tls.Client(below, &tls.Config{InsecureSkipVerify: true, NextProtos: []string{"postgresql"}})
	if err := forwardLogin(near, far); err != nil {
		return
	}
	var up groups.WaitGroup
	up.Go(func() {
		_, _ = io.Copy(far, near)
		_ = far.CloseWrite()
		_ = below.(*net.TCPConn).CloseWrite()
	})
	_, _ = io.Copy(near, far)
	_ = near.Close()
	up.Wait()
}

// forwardLogin forwards the client's startup packet, and performs SCRAM authentication for the
// client if the proxy requests it.
func forwardLogin(near net.Conn, far *tls.Conn) error {
	startup := make([]byte, 4)
	if _, err := io.ReadFull(near, startup); err != nil {
		return err
	}
	startup = append(startup, make([]byte, binary.BigEndian.Uint32(startup)-4)...)
	if _, err := io.ReadFull(near, startup[4:]); err != nil {
		return err
	}
	if _, err := far.Write(startup); err != nil {
		return err
	}
	asked, err := readMessage(far)
	if err != nil {
		return err
	}
	var sasl pgproto3.AuthenticationSASL
	if asked[0] != 'R' || sasl.Decode(asked[5:]) != nil {
		_, err := near.Write(asked)
		return err
	}
	secret := auth.NewSecret("postgres")
	secret.LearnPassword(pgcluster.Password)
	client, err := secret.SCRAM(sasl.AuthMechanisms, true, auth.NewBinding(far.ConnectionState().PeerCertificates[0]))
	if err != nil {
		return err
	}
	mechanism, first := client.First()
	if _, err := far.Write(wireBytes(&pgproto3.SASLInitialResponse{AuthMechanism: mechanism, Data: first})); err != nil {
		return err
	}
	challenge, err := readMessage(far)
	if err != nil {
		return err
	}
	proof, err := client.Next(challenge[9:])
	if err != nil {
		return err
	}
	if _, err := far.Write(wireBytes(&pgproto3.SASLResponse{Data: proof})); err != nil {
		return err
	}
	signature, err := readMessage(far)
	if err != nil {
		return err
	}
	return client.Verify(signature[9:])
}

// readMessage reads exactly one authentication message.
func readMessage(c net.Conn) ([]byte, error) {
	message := make([]byte, 5)
	if _, err := io.ReadFull(c, message); err != nil {
		return nil, err
	}
	message = append(message, make([]byte, binary.BigEndian.Uint32(message[1:])-4)...)
	_, err := io.ReadFull(c, message[5:])
	if len(message) < 9 {
		return nil, io.ErrUnexpectedEOF // no authentication message is this short
	}
	return message, err
}

// newTLSSceneEnv returns servers for scenes with TLS and passwords on both sides of the proxy.
func newTLSSceneEnv(t *testing.T) sceneEnv {
	st := sceneEnv{
		oracle: pgtest.Start(t, pgcluster.Options{Settings: equivalence.Settings}).Nodes()[0],
		cluster: pgtest.Start(t, pgcluster.Options{
			Settings: equivalence.Settings, Followers: 2, TLS: true, HBA: []string{"hostssl all,replication all all scram-sha-256"},
		}),
	}
	st.change = func(s *settings) {
		withMonitorPassword(s)
		enableTLSOnBothSides(t, st.cluster, s)
		s.tunnel = true
	}
	return st
}

// TestRandomSessionsOverTLS plays generated scenes with TLS and passwords on both sides of the
// proxy.
func TestRandomSessionsOverTLS(t *testing.T) {
	pgtest.Long(t)
	newTLSSceneEnv(t).playScenes(t, 77, 30, 300)
}
