package session_test

import (
	"errors"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/lsnproxy/lsnproxy/pgcluster"
)

func mustExec(t testing.TB, conn *pgx.Conn, statements ...string) {
	t.Helper()
	for _, sql := range statements {
		if _, err := conn.Exec(t.Context(), sql); err != nil {
			t.Fatalf("%s: %v", sql, err)
		}
	}
}

// sqlState returns the SQLSTATE of an error.
func sqlState(err error) string {
	if pg, ok := errors.AsType[*pgconn.PgError](err); ok {
		return pg.Code
	}
	return ""
}

// awaitRunning waits until a statement of the application runs on some node.
func awaitRunning(t testing.TB, c *pgcluster.Cluster, app string) {
	t.Helper()
	var conns []*pgx.Conn
	for _, n := range c.Nodes() {
		conn, err := pgx.Connect(t.Context(), n.URL("postgres"))
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close(t.Context())
		conns = append(conns, conn)
	}
	eventually(t, "a running statement of "+app, func() bool {
		for _, conn := range conns {
			var n int
			if err := conn.QueryRow(t.Context(), `select count(*) from pg_stat_activity
				where application_name = $1 and state = 'active'`, app).Scan(&n); err == nil && n > 0 {
				return true
			}
		}
		return false
	})
}

// terminateBackends calls pg_terminate_backend on the leader for all connections whose application_name is
// app.
func terminateBackends(t *testing.T, c *pgcluster.Cluster, app string) {
	t.Helper()
	direct, err := pgx.Connect(t.Context(), c.Nodes()[0].URL("postgres"))
	if err != nil {
		t.Fatal(err)
	}
	defer direct.Close(t.Context())
	var n int
	if err := direct.QueryRow(t.Context(), `select count(pg_terminate_backend(pid)) from pg_stat_activity
		where application_name = $1`, app).Scan(&n); err != nil || n == 0 {
		t.Fatalf("%d terminated, %v", n, err)
	}
}

func sqlStateOrMessage(err error) string {
	if e, ok := errors.AsType[*pgconn.PgError](err); ok {
		return e.Code
	}
	if err != nil {
		return err.Error()
	}
	return ""
}

// runAll sends each statement and waits for its response. It returns the last response.
func (r *rawClient) runAll(statements ...string) (last string) {
	r.t.Helper()
	for _, sql := range statements {
		r.SendQuery(&pgproto3.Query{String: sql})
		r.flush()
		last = strings.Join(r.untilReady(), "; ")
	}
	return last
}

// expectFatal checks that the next error begins with want, and that the proxy then disconnects.
func (r *rawClient) expectFatal(want string) {
	r.t.Helper()
	lines := r.until("ErrorResponse")
	if got := lines[len(lines)-1]; !strings.HasPrefix(got, "ErrorResponse "+want) {
		r.t.Errorf("got %q, want %q", got, want)
	}
	if msg, err := r.Receive(); err == nil {
		r.t.Errorf("got %s after the error, want the end of the connection", formatMessage(msg))
	}
}

// awaitRead waits until reads of the session go to a follower.
func (p *proxy) awaitRead(t *testing.T, r *rawClient) {
	t.Helper()
	p.awaitRelationMap(t, "postgres")
	eventually(t, "a read on a follower", func() bool {
		r.exchange(query("select 1"))
		return strings.Contains(r.showVariable("node"), " follower")
	})
}
