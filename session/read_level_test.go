package session_test

import (
	"errors"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// connectWithVars connects with the given proxy variables set, such as "consistency=strong".
func (p *proxy) connectWithVars(t *testing.T, variables string) *pgx.Conn {
	t.Helper()
	options := ""
	for v := range strings.FieldsSeq(variables) {
		options += " -c lsnproxy." + v
	}
	return p.connect(t, "default_query_exec_mode=simple_protocol&options="+escapeURLParam(options))
}

// escapeURLParam encodes text for a connection URL, where a plus sign does not mean a space.
func escapeURLParam(text string) string { return strings.ReplaceAll(url.QueryEscape(text), "+", "%20") }

// TestLevels stops replay on all followers and checks which writes each level sees. Each level must
// also miss the writes that it may miss, which shows that the test can fail.
func TestLevels(t *testing.T) {
	t.Parallel()
	c := pgtest.Start(t, pgcluster.Options{Followers: 2})
	p := startProxy(t, c, nil)
	p.awaitFollowers(t, 2)
	leader := c.Leader().Addr()
	writer := p.connectWithVars(t, "")
	mustExec(t, writer, "create table n(i int)", "insert into n values (0)")
	p.awaitRelationMap(t, "postgres")
	eventually(t, "the row on a follower", func() bool {
		return queryInt(t, writer, "select i from n") == 0 && servingNodeAddr(t, writer) != leader
	})
	other, err := pgx.Connect(t.Context(), c.Leader().URL("postgres")) // bypasses the proxy
	if err != nil {
		t.Fatal(err)
	}
	defer other.Close(t.Context())

	readers := map[string]*pgx.Conn{}
	for _, variables := range []string{
		"consistency=leader", "consistency=strong", "consistency=service", "consistency=session", "consistency=eventual",
		"consistency=bounded staleness=1h", "consistency=bounded staleness=100ms", "consistency=bounded staleness=1GB",
		"consistency=bounded staleness=1B", "consistency=bounded staleness=1h,1B",
		"consistency=strong fallback=error", "consistency=strong fallback=stale",
	} {
		readers[variables] = p.connectWithVars(t, variables)
		if got := queryInt(t, readers[variables], "select i from n"); got != 0 {
			t.Fatalf("%s: the table says %d at the beginning", variables, got)
		}
	}
	for _, f := range c.Followers() {
		if err := f.SetApplyDelay(t.Context(), time.Hour); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := other.Exec(t.Context(), "update n set i = 1"); err != nil {
		t.Fatal(err)
	}
	// The watcher must have sampled the write before a time bound can apply to it.
	eventually(t, "the leader's new position", func() bool {
		v := p.board.View()
		return v.Nodes[1].LagBytes > 0 && v.Nodes[2].LagBytes > 0
	})
	time.Sleep(200 * time.Millisecond) // let the write become older than the 100ms bound
	check := func(variables string, want int) {
		t.Helper()
		if got := queryInt(t, readers[variables], "select i from n"); got != want {
			t.Errorf("%s: %d, want %d; served by %s", variables, got, want, servingNodeAddr(t, readers[variables]))
		}
	}
	check("consistency=leader", 1)
	check("consistency=strong", 1)
	check("consistency=service", 0) // the write bypassed the proxy
	check("consistency=session", 0)
	check("consistency=eventual", 0)
	check("consistency=bounded staleness=1h", 0)
	check("consistency=bounded staleness=100ms", 1)
	check("consistency=bounded staleness=1GB", 0)
	check("consistency=bounded staleness=1B", 1)
	check("consistency=bounded staleness=1h,1B", 1)
	check("consistency=strong fallback=stale", 0)
	_, err = readers["consistency=strong fallback=error"].Exec(t.Context(), "select i from n")
	var e *pgconn.PgError
	if !errors.As(err, &e) || e.Code != "LS002" || e.Hint == "" {
		t.Errorf("fallback=error: %v", err)
	}

	mustExec(t, writer, "update n set i = 2") // through the proxy
	if got := queryInt(t, writer, "select i from n"); got != 2 {
		t.Errorf("the writer reads %d", got)
	}
	check("consistency=service", 2)
	check("consistency=session", 0)
	check("consistency=eventual", 0)
	check("consistency=strong", 2)
	// A hint in a comment sets the level for one statement, prepared or not.
	for _, mode := range []string{"simple_protocol", "cache_statement", "exec"} {
		hinting := p.connect(t, "default_query_exec_mode="+mode)
		for range 2 {
			for sql, want := range map[string]int{
				"/* lsnproxy: consistency=strong */ select i from n":                       2,
				"select i from n /*lsnproxy_consistency='eventual'*/":                      0,
				"/* lsnproxy: token=" + show(t, writer, "token") + " */ select i+0 from n": 2,
			} {
				session := hinting
				if strings.Contains(sql, "token") {
					session = p.connect(t, "default_query_exec_mode="+mode)
				}
				var got int
				if err := session.QueryRow(t.Context(), sql).Scan(&got); err != nil || got != want {
					t.Errorf("%s: %q gives %d, %v; want %d", mode, sql, got, err, want)
				}
			}
		}
		if got := errorCode(t, hinting, "/* lsnproxy: consistency=sesion */ select 1"); got != "22023" {
			t.Errorf("a bad hint: %q", got)
		}
		mustExec(t, hinting, "/* lsnproxy: consistency=strong */ begin read only")
		if got := queryInt(t, hinting, "select i from n"); got != 2 {
			t.Errorf("a read-only transaction at strong: %d", got)
		}
		mustExec(t, hinting, "commit")
	}
	if s := p.server.Stat(); s.StaleAllowed == 0 {
		t.Error("no stale read was counted")
	}

	for _, f := range c.Followers() {
		if err := f.SetApplyDelay(t.Context(), 0); err != nil {
			t.Fatal(err)
		}
	}
	for variables, r := range readers {
		eventually(t, variables+": the follower's present state", func() bool {
			return strings.Contains(variables, "=leader") || strings.Contains(variables, "=error") || queryInt(t, r, "select i from n") == 2 && servingNodeAddr(t, r) != leader
		})
	}
}

// TestNoFollower checks each fallback when no follower is usable.
func TestNoFollower(t *testing.T) {
	t.Parallel()
	c := pgtest.Start(t, pgcluster.Options{Followers: 1})
	p := startProxy(t, c, func(s *settings) { s.watch.MaxLagBytes = 1 })
	p.awaitFollowers(t, 1)
	writer := p.connectWithVars(t, "")
	mustExec(t, writer, "create table n(i int)", "insert into n values (0)")
	reader := map[string]*pgx.Conn{}
	for _, f := range []string{"leader", "error", "stale"} {
		reader[f] = p.connectWithVars(t, "consistency=eventual fallback="+f)
	}
	awaitFollower(t, reader["leader"], "select i from n")
	if err := c.Followers()[0].PauseReplay(t.Context()); err != nil {
		t.Fatal(err)
	}
	mustExec(t, writer, "update n set i = 1")
	p.awaitFollowers(t, 0)
	if got := queryInt(t, reader["leader"], "select i from n"); got != 1 {
		t.Errorf("fallback=leader: %d", got)
	}
	if got := queryInt(t, reader["stale"], "select i from n"); got != 0 {
		t.Errorf("fallback=stale: %d", got)
	}
	_, err := reader["error"].Exec(t.Context(), "select i from n")
	var e *pgconn.PgError
	if !errors.As(err, &e) || e.Code != "LS002" {
		t.Errorf("fallback=error: %v", err)
	}
	if err := c.Followers()[0].ResumeReplay(t.Context()); err != nil {
		t.Fatal(err)
	}
	p.awaitFollowers(t, 1)
}

// TestBadStartupVariables checks that an invalid proxy variable at login gives an error with a
// hint.
func TestBadStartupVariables(t *testing.T) {
	t.Parallel()
	p := startProxy(t, sharedCluster(t), nil)
	for options, want := range map[string]string{
		"consistency=sesion": "22023", "wait=50": "22023", "nonsense=1": "42704", "node=x": "42704",
	} {
		_, err := pgx.Connect(t.Context(), p.url("options="+escapeURLParam("-c lsnproxy."+options)))
		var e *pgconn.PgError
		if !errors.As(err, &e) || e.Code != want || e.Hint == "" {
			t.Errorf("%s: %v, want %s and a hint", options, err, want)
		}
	}
}
