package session_test

import (
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/lsnproxy/lsnproxy/internal/placement"
	"github.com/lsnproxy/lsnproxy/session"
)

// TestConfigure checks that sessions use new options from their next transaction on, except for
// variables that they have set themselves.
func TestConfigure(t *testing.T) {
	t.Parallel()
	p := startProxy(t, sharedCluster(t), useLongWait)
	p.awaitFollowers(t, 2)
	plain, busy := p.connect(t, ""), p.connect(t, "")
	set, brought := p.connect(t, ""), p.connect(t, "lsnproxy.consistency=session")
	mustExec(t, set, "set lsnproxy.consistency = 'auto'") // equal to the current default
	mustExec(t, busy, "begin")
	mustExec(t, busy, "select 1")

	o := p.options
	o.Policy.Level, o.Policy.Wait = placement.LevelEventual, 70*time.Millisecond
	p.server.Configure(o)
	want := func(who string, conn *pgx.Conn, level, wait string) {
		t.Helper()
		if got := queryString(t, conn, "SHOW lsnproxy.consistency") + " " + queryString(t, conn, "SHOW lsnproxy.wait"); got != level+" "+wait {
			t.Errorf("%s: %s, not %s %s", who, got, level, wait)
		}
	}
	want("a session", plain, "eventual", "70ms")
	want("one that has set it", set, "auto", "70ms")
	want("one that has begun with it", brought, "session", "70ms")
	want("a new one", p.connect(t, ""), "eventual", "70ms")
	want("one in a transaction", busy, "auto", "4s")
	mustExec(t, busy, "commit")
	want("one behind its transaction", busy, "eventual", "70ms")
	mustExec(t, set, "reset lsnproxy.consistency")
	want("one that has reset it", set, "eventual", "70ms")

	// If the configured staleness bound is removed, a session at level bounded keeps the old bound.
	o.Policy.MaxAge = time.Minute
	p.server.Configure(o)
	mustExec(t, set, "set lsnproxy.consistency = 'bounded'")
	o.Policy.MaxAge = 0
	p.server.Configure(o)
	if got := queryString(t, set, "SHOW lsnproxy.staleness"); got != "60s" {
		t.Errorf("bounded by %q", got)
	}
}

// TestConfigureMode checks that a change of pool mode applies to an open session and removes the
// pin for session mode.
func TestConfigureMode(t *testing.T) {
	t.Parallel()
	p := startProxy(t, sharedCluster(t), withPoolMode(session.ModeSession))
	p.awaitFollowers(t, 2)
	conn := p.connect(t, "default_query_exec_mode=simple_protocol")
	mustExec(t, conn, "create temp table configured (i int)")
	mustExec(t, conn, "drop table configured")
	if got := queryString(t, conn, "SHOW lsnproxy.pinned"); !strings.Contains(got, "pool mode") {
		t.Fatalf("in mode session it is pinned by %q", got)
	}
	o := p.options
	o.PolicyOf = func(string, string) session.Policy { return session.Policy{Mode: session.ModeTransaction} }
	p.server.Configure(o)
	mustExec(t, conn, "select 1")
	if got := queryString(t, conn, "SHOW lsnproxy.pinned"); got != "" {
		t.Errorf("in mode transaction it is pinned by %q", got)
	}
	o.PolicyOf = func(string, string) session.Policy { return session.Policy{Mode: session.ModeStatement} }
	p.server.Configure(o)
	if _, err := conn.Exec(t.Context(), "begin"); err == nil || !strings.Contains(err.Error(), "0A000") {
		t.Errorf("in mode statement: %v", err)
	}
}

// TestConfigureClients checks that new client limits and passwords apply to later logins, and not
// to open sessions.
func TestConfigureClients(t *testing.T) {
	t.Parallel()
	p := startProxy(t, sharedCluster(t), nil)
	p.awaitFollowers(t, 2)
	first := p.connect(t, "")
	o := p.options
	o.Clients = 1
	p.server.Configure(o)
	if _, err := pgx.Connect(t.Context(), p.url("")); err == nil || !strings.Contains(err.Error(), "too many clients") {
		t.Errorf("one more client: %v", err)
	}
	mustExec(t, first, "select 1")
	o.Clients = 0
	o.Auth.Method, o.Auth.Secrets = "scram-sha-256", map[string]string{"postgres": "first"}
	p.server.Configure(o)
	login := func(password string) error {
		conn, err := pgx.Connect(t.Context(), p.url("password="+password))
		if err == nil {
			_ = conn.Close(t.Context())
		}
		return err
	}
	if err := login("first"); err != nil {
		t.Errorf("the new password: %v", err)
	}
	o.Auth.Secrets = map[string]string{"postgres": "second"}
	p.server.Configure(o)
	if err := login("first"); err == nil || !strings.Contains(err.Error(), "28P01") {
		t.Errorf("the old password: %v", err)
	}
	if err := login("second"); err != nil {
		t.Errorf("the newest password: %v", err)
	}
	mustExec(t, first, "select 1")
}
