package proxy

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/lsnproxy/lsnproxy/internal/testkit/proxytest"
	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
	"github.com/lsnproxy/lsnproxy/session"
	"github.com/lsnproxy/lsnproxy/topology"
)

func TestEndpoints(t *testing.T) {
	t.Parallel()
	cluster := pgtest.Start(t, pgcluster.Options{Followers: 1})
	t.Run("read-only", func(t *testing.T) { testReadOnlyEndpoint(t, cluster) })
	t.Run("PROXY protocol", func(t *testing.T) { testProxyProtocol(t, cluster) })
	t.Run("Patroni tags", func(t *testing.T) { testPatroniTags(t, cluster) })
}

func errorCode(err error) string {
	if pg, ok := errors.AsType[*pgconn.PgError](err); ok {
		return pg.Code
	}
	return fmt.Sprint(err)
}

func testReadOnlyEndpoint(t *testing.T, cluster *pgcluster.Cluster) {
	p, reload := startInFrontOf(t, cluster, "listen_read_only: 127.0.0.1:0")
	main, readOnly := p.ClientAddr(), p.readOnlyListener.Addr()
	for attrs, want := range map[string]net.Addr{"read-write": main, "primary": main, "read-only": readOnly, "standby": readOnly, "prefer-standby": readOnly} {
		for _, hosts := range []string{fmt.Sprint(main, ",", readOnly), fmt.Sprint(readOnly, ",", main)} {
			conn, err := pgconn.Connect(t.Context(), "postgres://postgres@"+hosts+"/postgres?target_session_attrs="+attrs)
			pgtest.Must(t, err)
			if got, standby := conn.Conn().RemoteAddr(), conn.ParameterStatus("in_hot_standby"); got.String() != want.String() || (standby == "on") != (want == readOnly) {
				t.Errorf("%s with hosts %s: connected to %v, in_hot_standby %s", attrs, hosts, got, standby)
			}
			conn.Close(t.Context())
		}
	}

	conn := connectTo(t, readOnly, "postgres")
	pgtest.Must(t, reload(cluster)) // the session computes its policy again
	proxytest.Exec(t, conn, "SET default_transaction_read_only = off")
	if _, err := conn.Exec(t.Context(), "CREATE TABLE written ()"); errorCode(err) != "25006" {
		t.Errorf("write: %v", err)
	}
	if _, err := pgconn.Connect(t.Context(), fmt.Sprintf("postgres://postgres@%s/postgres?replication=database", readOnly)); errorCode(err) != "28000" {
		t.Errorf("replication connection: %v", err)
	}
	result := conn.PgConn().Exec(t.Context(), "SELECT pg_sleep(60)")
	follower := connectTo(t, cluster.Followers()[0].Addr(), "postgres")
	pgtest.Eventually(t, "the follower runs the query", func() bool {
		return queryText(t, follower, "SELECT count(*)::text FROM pg_stat_activity WHERE wait_event = 'PgSleep'") == "1"
	})
	pgtest.Must(t, conn.PgConn().CancelRequest(t.Context()))
	if err := result.Close(); errorCode(err) != "57014" {
		t.Errorf("cancelled query: %v", err)
	}

	p.watcher.SetDrained(topology.DrainedByOperator, []string{cluster.Followers()[0].Addr()})
	if _, err := pgconn.Connect(t.Context(), fmt.Sprintf("postgres://postgres@%s/postgres", readOnly)); errorCode(err) != "57P03" {
		t.Errorf("login without a follower: %v", err)
	}
}

func testProxyProtocol(t *testing.T, cluster *pgcluster.Cluster) {
	hba := proxytest.WriteFile(t, "host all all samehost trust\nhost all all 192.0.2.0/24 trust\nhost all all 127.0.0.1/32 reject\n")
	withHBA, _ := startInFrontOf(t, cluster, "proxy_protocol: {from: [127.0.0.2]}\nauth: {hba_file: "+hba+"}")
	automatic, _ := startInFrontOf(t, cluster, "proxy_protocol: {from: [127.0.0.2]}")
	connect := func(p *Proxy, from, header string) error {
		c, err := pgx.ParseConfig(fmt.Sprintf("postgres://postgres@%s/postgres?sslmode=disable", p.ClientAddr()))
		pgtest.Must(t, err)
		c.DialFunc = func(ctx context.Context, network, address string) (net.Conn, error) {
			conn, err := (&net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(from)}}).DialContext(ctx, network, address)
			if err == nil {
				_, err = io.WriteString(conn, header)
			}
			return conn, err
		}
		conn, err := pgx.ConnectConfig(t.Context(), c)
		if err == nil {
			t.Cleanup(func() { conn.Close(t.Context()) })
		}
		return err
	}
	const balancer, other = "127.0.0.2", "127.0.0.1"
	v1 := func(source string) string { return "PROXY TCP4 " + source + " 10.0.0.1 12345 6432\r\n" }
	for _, c := range []struct {
		p                  *Proxy
		from, header, want string // want is a part of the error; "" if the login succeeds
	}{
		{withHBA, balancer, v1("192.0.2.7"), ""},
		{withHBA, balancer, "\r\n\r\n\x00\r\nQUIT\n\x21\x11\x00\x0c\xc0\x00\x02\x08\x0a\x00\x00\x01\x30\x39\x19\x20", ""},
		{withHBA, other, "", ""},
		{withHBA, balancer, v1("198.51.100.1"), `no pg_hba.conf entry for host "198.51.100.1"`},
		{withHBA, balancer, v1("127.0.0.1"), "pg_hba.conf rejects"}, // samehost does not match
		{withHBA, balancer, "PROXY UNKNOWN\r\n", `no pg_hba.conf entry for host "0.0.0.0"`},
		{withHBA, balancer, "", "08P01"},
		{withHBA, other, v1("192.0.2.7"), "failed to "},
		{automatic, other, "", ""}, // the servers trust the proxy's host
		{automatic, balancer, v1("127.0.0.1"), "SQLSTATE 28"},
	} {
		if err := connect(c.p, c.from, c.header); (err == nil) != (c.want == "") || !strings.Contains(fmt.Sprint(err), c.want) {
			t.Errorf("from %s with header %q: %v; want %q", c.from, c.header, err, c.want)
		}
	}
	for _, want := range []string{"192.0.2.7:12345", "192.0.2.8:12345"} {
		if !slices.ContainsFunc(withHBA.server.List(), func(c session.Client) bool { return c.Address == want }) {
			t.Errorf("no client has the address %s", want)
		}
	}
}

func testPatroniTags(t *testing.T, cluster *pgcluster.Cluster) {
	var tags atomic.Value // the JSON of the tags; "" makes the agent fail
	var failures atomic.Int32
	tags.Store(`{"noloadbalance": true, "nofailover": true}`)
	agent := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch text := tags.Load(); {
		case r.URL.Path != "/patroni":
			w.WriteHeader(http.StatusServiceUnavailable)
		case text == "":
			failures.Add(1)
			panic(http.ErrAbortHandler)
		default:
			fmt.Fprintf(w, `{"role": "replica", "tags": %s}`, text)
		}
	}))
	defer agent.Close()
	follower := cluster.Followers()[0].Addr()
	p, _ := startInFrontOf(t, cluster, fmt.Sprintf(`failover: {patroni: [{node: "%s", url: "%s"}]}`, follower, agent.URL))
	isDrained := func() bool { return p.View().Nodes[1].Drained == topology.DrainedByPatroni }
	pgtest.Eventually(t, "the follower is drained, and is no candidate", func() bool {
		return isDrained() && strings.Contains(p.failover.Status().Forecast.Why, "nofailover")
	})
	tags.Store("")
	pgtest.Eventually(t, "a query for the tags fails", func() bool { return failures.Load() > 2 })
	if !isDrained() {
		t.Error("the tag was forgotten while the agent failed")
	}
	tags.Store("{}")
	pgtest.Eventually(t, "the follower serves reads, and is the candidate", func() bool {
		return !isDrained() && p.failover.Status().Forecast.Leader == follower
	})
}
