package backend_test

import (
	"bytes"
	"crypto/x509"
	"testing"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/auth"
	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
	"github.com/lsnproxy/lsnproxy/reactor"
	"github.com/lsnproxy/lsnproxy/wire"
)

// TestTLS checks that every kind of connection works with a server that requires TLS. Only
// SSLRequest may be sent in cleartext: no role name, statement or cancel request.
func TestTLS(t *testing.T) {
	cluster := pgtest.Start(t, pgcluster.Options{TLS: true, HBA: []string{"hostssl all,replication all all scram-sha-256"}})
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(cluster.Authority().PEM())
	between := newRelayTo(t, cluster.Leader().Addr(), "tcp", "127.0.0.1:0")
	address := between.ln.Addr().String()
	login := func(params ...string) backend.Login {
		l := superuserLogin(params...)
		l.Password, l.TLS = pgcluster.Password, &backend.TLS{Roots: roots}
		return l
	}
	ask := func(sql string) string {
		rows, err := backend.Ask(soon(t), address, login(), sql)
		must(t, err)
		return rows[0][0]
	}
	if got := ask("SELECT ssl FROM pg_stat_ssl WHERE pid = pg_backend_pid()"); got != "t" {
		t.Errorf("asked with TLS: %s", got)
	}
	line, err := backend.Open(soon(t), address, login())
	must(t, err)
	defer line.Close()
	for range 3 {
		rows, err := line.Ask(soon(t), "SELECT repeat('x', 100000)")
		if err != nil || len(rows[0][0]) != 100000 {
			t.Errorf("a line: %v", err)
		}
	}

	l := newEngine(t, 1).Loops()[0]
	conn, copying := dial(t, address, login()), dial(t, address, login("replication", "true"))
	if conn.Demanded != auth.SCRAM {
		t.Errorf("the server demanded %q", conn.Demanded)
	}
	runOnLoop(t, l, func(task *reactor.Task) {
		for _, c := range []*backend.Conn{conn, copying} {
			if err := c.Adopt(l); err != nil {
				t.Error(err)
				return
			}
			defer c.Close()
		}
		if got := queryValue(t, copying, "IDENTIFY_SYSTEM"); len(got) < 10 {
			t.Errorf("a replication connection says %q", got)
		}
		if got := queryValue(t, conn, "SELECT repeat('x', 1000000)"); len(got) != 1000000 {
			t.Errorf("%d bytes of a million came", len(got))
		}
		if _, err := conn.Net.Write(wire.AppendQuery(nil, "SELECT pg_sleep(60)")); err != nil {
			t.Error(err)
			return
		}
		task.Offload(func() {
			eventually(t, "the query runs", func() bool {
				return ask("SELECT count(*) FROM pg_stat_activity WHERE query = 'SELECT pg_sleep(60)'") == "1"
			})
			must(t, conn.Cancel())
		})
		for code := ""; ; {
			msg, err := readMessage(conn.Net)
			if err != nil {
				t.Error(err)
				return
			}
			if msg[0] == wire.ErrorResponse {
				code = string(wire.Field(msg, 'C'))
			}
			if msg[0] == wire.ReadyForQuery {
				if code != "57014" {
					t.Errorf("the query ended with %q", code)
				}
				return
			}
		}
	})
	said := between.clientBytes()
	for _, clear := range [][]byte{[]byte("postgres"), []byte("SELECT"), {4, 210, 22, 46}} {
		if bytes.Contains(said, clear) {
			t.Errorf("%q went out in clear", clear)
		}
	}
	if n := bytes.Count(said, []byte{0, 0, 0, 8, 4, 210, 22, 47}); n < 6 {
		t.Errorf("TLS was asked for %d times: the relay has not seen all", n)
	}
}
