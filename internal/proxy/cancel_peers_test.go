package proxy

import (
	"errors"
	"io"
	"log/slog"
	"net"
	"slices"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/lsnproxy/lsnproxy/internal/config"
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
	"github.com/lsnproxy/lsnproxy/wire"
)

// TestCancelPeers sends cancel requests to other proxies than the session's. The proxies share one
// DNS name, like the pods of a headless Service, and one of its addresses has no proxy.
func TestCancelPeers(t *testing.T) {
	leader := pgtest.Start(t, pgcluster.Options{}).Leader()
	useTestDNS(t).Host("peers.example.org", "127.0.0.2", "127.0.0.3", "127.0.0.4", "127.0.0.5")
	_, port, _ := net.SplitHostPort(leader.Addr()) // free on the other loopback addresses
	start := func(ip, peers string) string {
		address := net.JoinHostPort(ip, port)
		c := mustLoad(t, config.Source{Nodes: []string{leader.Addr()}, Overrides: []string{"listen=" + address, "http=", "cancel_peers=" + peers}})
		p, err := startProxy(c, slog.New(slog.DiscardHandler))
		pgtest.Must(t, err)
		t.Cleanup(func() { p.Close(time.Second) })
		return address
	}
	peers := "peers.example.org:" + port
	owner, peer, stranger := start("127.0.0.2", peers), start("127.0.0.3", peers), start("127.0.0.4", "")

	// The client's statement waits for a lock that the test holds.
	direct, err := pgx.Connect(t.Context(), leader.URL("postgres"))
	pgtest.Must(t, err)
	defer direct.Close(t.Context())
	client, err := pgconn.Connect(t.Context(), "postgres://postgres@"+owner+"/postgres?sslmode=disable")
	pgtest.Must(t, err)
	defer client.Close(t.Context())
	wrongKey := slices.Clone(client.SecretKey())
	wrongKey[0]++
	for _, c := range []struct {
		name, to string
		key      []byte
		cancels  bool
	}{
		{"a proxy without peers", stranger, client.SecretKey(), false},
		{"a wrong key", peer, wrongKey, false},
		{"a request that was already forwarded", peer, append(slices.Clone(client.SecretKey()), "/lsnproxy-peer"...), false},
		{"a peer", peer, client.SecretKey(), true},
	} {
		_, err := direct.Exec(t.Context(), "SELECT pg_advisory_lock(1)")
		pgtest.Must(t, err)
		result := make(chan error, 1)
		go func() { result <- client.Exec(t.Context(), "SELECT pg_advisory_xact_lock(1)").Close() }()
		pgtest.Eventually(t, "the statement waits", func() (waits bool) {
			pgtest.Must(t, direct.QueryRow(t.Context(), "SELECT EXISTS (SELECT FROM pg_locks WHERE NOT granted)").Scan(&waits))
			return waits
		})
		conn, err := net.Dial("tcp", c.to)
		pgtest.Must(t, err)
		_, err = conn.Write(wire.AppendCancelRequest(nil, client.PID(), c.key))
		pgtest.Must(t, err)
		_, err = io.ReadAll(conn) // the proxy closes the connection only after the request has had its effect
		pgtest.Must(t, errors.Join(err, conn.Close()))
		_, err = direct.Exec(t.Context(), "SELECT pg_advisory_unlock(1)")
		pgtest.Must(t, err)
		err = <-result
		if pg, ok := errors.AsType[*pgconn.PgError](err); (err != nil) != c.cancels || c.cancels && (!ok || pg.Code != sqlstate.QueryCanceled) {
			t.Errorf("%s: the statement returned %v", c.name, err)
		}
	}
}
