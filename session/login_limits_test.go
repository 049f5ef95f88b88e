package session_test

import (
	"encoding/binary"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/lsnproxy/lsnproxy/internal/auth"
	"github.com/lsnproxy/lsnproxy/wire"
)

// sendStartup opens a connection, sends each packet in first and reads its one-byte response, and then
// sends a StartupMessage.
func (p *proxy) sendStartup(t testing.TB, first ...[]byte) *rawClient {
	t.Helper()
	conn := dialTCP(t, p.addr)
	r := &rawClient{t: t, Frontend: pgproto3.NewFrontend(conn, conn), conn: conn}
	for _, packet := range first {
		if _, err := conn.Write(packet); err != nil {
			t.Fatal(err)
		}
		if _, err := conn.Read(make([]byte, 1)); err != nil {
			t.Fatal(err)
		}
	}
	r.Send(&pgproto3.StartupMessage{ProtocolVersion: pgproto3.ProtocolVersion30, Parameters: map[string]string{"user": "postgres"}})
	r.flush()
	return r
}

// TestLimitsBeforeAuthentication checks that malformed or oversized messages from an unauthenticated client
// are rejected as PostgreSQL rejects them.
func TestLimitsBeforeAuthentication(t *testing.T) {
	t.Parallel()
	cluster := sharedCluster(t)
	message := func(typ byte, announced int, body string) []byte {
		return append(binary.BigEndian.AppendUint32([]byte{typ}, uint32(announced)), body...)
	}
	for name, c := range map[string]struct {
		method auth.Method
		answer []byte
		want   string
	}{
		"no answer":         {auth.SCRAM, wire.AppendQuery(nil, "select 1"), "ErrorResponse 08P01 expected SASL response, got message type 81"},
		"long exchange":     {auth.SCRAM, message('p', wire.MaxSASL+1, ""), "ErrorResponse 08P01 invalid message length"},
		"unknown mechanism": {auth.SCRAM, message('p', 4+6, "X\x00\xff\xff\xff\xff"), "ErrorResponse 08P01 client selected an invalid SASL authentication mechanism"},
		"lying length":      {auth.SCRAM, message('p', 4+6, "X\x00\x7f\xff\xff\xff"), "ErrorResponse 08P01 insufficient data left in message"},
		"long password":     {auth.Password, message('p', wire.MaxPassword+1, ""), "ErrorResponse 08P01 invalid message length"},
		"longest password":  {auth.Password, message('p', wire.MaxPassword, strings.Repeat("x", wire.MaxPassword-5)+"\x00"), `ErrorResponse 28P01 password authentication failed for user "postgres"`},
		"no password":       {auth.Password, message('p', 5, "\x00"), "ErrorResponse 28P01 empty password returned by client"},
		"open end":          {auth.Password, message('p', 5, "x"), "ErrorResponse 08P01 invalid password packet size"},
	} {
		t.Run(name, func(t *testing.T) {
			p := startProxy(t, cluster, func(s *settings) { s.session.Auth.Method = c.method })
			r := p.sendStartup(t)
			r.until("Authentication")
			if _, err := r.conn.Write(c.answer); err != nil {
				t.Fatal(err)
			}
			if got := r.until("ErrorResponse"); got[len(got)-1] != c.want {
				t.Errorf("got %q, want %q", got, c.want)
			}
		})
	}
	t.Run("requests for encryption", func(t *testing.T) {
		p := startProxy(t, cluster, nil)
		ssl := binary.BigEndian.AppendUint32([]byte{0, 0, 0, 8}, wire.SSLRequestCode)
		gss := binary.BigEndian.AppendUint32([]byte{0, 0, 0, 8}, wire.GSSENCRequestCode)
		p.sendStartup(t, ssl, gss).untilReady()
		r := p.sendStartup(t, gss, ssl, ssl) // the repeated SSLRequest gets an ErrorResponse, of which one byte is consumed
		if _, err := r.Receive(); err == nil {
			t.Error("a second request was taken")
		}
	})
}

// TestPendingAuthLimit checks that silent unauthenticated connections over the limit are closed, and that
// other clients can still log in.
func TestPendingAuthLimit(t *testing.T) {
	t.Parallel()
	p := startProxy(t, sharedCluster(t), func(s *settings) { s.session.Auth.Strangers = 3 })
	for range 20 {
		dialTCP(t, p.addr)
	}
	eventuallyWithin(t, 30*time.Second, "silent clients are sent away", func() bool { // shorter than the login timeout
		mustExec(t, p.connect(t, ""), "select 1")
		st := p.server.Stat()
		return st.StrangersDropped >= 17 && st.Strangers <= 3
	})
}

// TestFailedLoginDelay checks that authentication responses are delayed after ten failed logins from one
// address.
func TestFailedLoginDelay(t *testing.T) {
	t.Parallel()
	p := startProxy(t, sharedCluster(t), nil)
	p.server.OverrideClientAddr(remoteClientAddr)
	for range 10 {
		p.loginAs(t, "postgres", "guessed", "")
	}
	if n := p.server.Stat().LoginsDelayed; n > 0 {
		t.Errorf("%d answers were late", n)
	}
	p.loginAs(t, "postgres", "guessed", "")
	st := p.server.Stat()
	if st.LoginsDelayed != 1 || st.LoginsRefused != 11 {
		t.Errorf("%d refused, %d late", st.LoginsRefused, st.LoginsDelayed)
	}
}
