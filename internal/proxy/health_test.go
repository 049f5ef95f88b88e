package proxy

import (
	"encoding/json"
	"io"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/lsnproxy/lsnproxy/admin"
	"github.com/lsnproxy/lsnproxy/internal/config"
	"github.com/lsnproxy/lsnproxy/internal/testkit/proxytest"
	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// TestHealthNamesHolder exhausts a pool with an idle transaction, finds the holder in /status, and
// frees the pool by enabling idle_transaction_timeout.
func TestHealthNamesHolder(t *testing.T) {
	t.Parallel()
	cluster := pgtest.Start(t, pgcluster.Options{})
	source := config.Source{Nodes: []string{cluster.Nodes()[0].Addr()}, Overrides: []string{"listen=127.0.0.1:0", "http=127.0.0.1:0", "pool.size=1"}}
	c := mustLoad(t, source)
	p, err := startProxy(c, config.NewLogger(c.Log, c.Log.Level, io.Discard))
	pgtest.Must(t, err)
	defer p.Close(time.Second)
	web := p.http.Addr().String()
	proxytest.WaitReady(t, web, 200, "leader")
	connect := func(app string) *pgx.Conn {
		conn, err := pgx.Connect(t.Context(), "postgres://postgres@"+p.clientListener.Addr().String()+"/postgres?sslmode=disable&application_name="+app)
		pgtest.Must(t, err)
		return conn
	}
	holder, waiter := connect("holder"), connect("waiter")
	defer holder.Close(t.Context())
	defer waiter.Close(t.Context())
	proxytest.Exec(t, holder, "BEGIN; CREATE TABLE secret (a int)")
	done := make(chan error, 1)
	go func() { // ends when the pool is freed, or with the test's context
		_, err := waiter.Exec(t.Context(), "CREATE TABLE secret (a int)")
		done <- err
	}()

	proxytest.WaitReady(t, web, 200, "clients are blocked: pool_exhausted")
	_, body := proxytest.Get(t, web, "/status")
	var status admin.Status
	pgtest.Must(t, json.Unmarshal([]byte(body), &status))
	if h := status.Health.Holders; len(h) != 1 || h[0].Application != "holder" || h[0].State != "in transaction" || h[0].Seconds < 1 || strings.Contains(body, "secret") {
		t.Errorf("/status: %s", body)
	}

	o := p.sessionOptions()
	c.IdleTransactionTimeout = time.Millisecond
	o.Timeouts = c.Timeouts()
	p.server.Configure(o)
	pgtest.Must(t, <-done) // succeeds only if the holder's table was rolled back

	p.server.BeginPause("postgres")
	proxytest.WaitReady(t, web, 200, "clients are blocked: paused")
	p.server.Resume("postgres")
	if code, body := proxytest.Get(t, web, "/readyz?strict"); code != 200 {
		t.Errorf("after RESUME: %d %s", code, body)
	}
}
