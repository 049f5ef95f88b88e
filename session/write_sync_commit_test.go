package session_test

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	groups "sync" // this package declares a variable named sync
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
	"github.com/lsnproxy/lsnproxy/session"
)

// syncCommitClient is a client whose commits wait for the synchronous standbys.
type syncCommitClient struct {
	*rawClient
	t      *testing.T
	p      *proxy
	name   string // application_name
	key    pgproto3.BackendKeyData
	leader *pgx.Conn
}

func dialSyncCommitClient(t *testing.T, p *proxy, leader *pgcluster.Node, name string, params map[string]string) *syncCommitClient {
	t.Helper()
	conn := dialTCP(t, p.addr)
	c := &syncCommitClient{t: t, p: p, name: name, leader: connectDirect(t, leader)}
	c.rawClient = &rawClient{t: t, Frontend: pgproto3.NewFrontend(conn, conn), conn: conn}
	all := map[string]string{"user": "postgres", "database": "postgres", "application_name": name, "synchronous_commit": "on"}
	maps.Copy(all, params)
	c.Send(&pgproto3.StartupMessage{ProtocolVersion: pgproto3.ProtocolVersion30, Parameters: all})
	c.flush()
	for {
		msg, err := c.Receive()
		pgtest.Must(t, err)
		switch msg := msg.(type) {
		case *pgproto3.BackendKeyData:
			c.key = pgproto3.BackendKeyData{ProcessID: msg.ProcessID, SecretKey: slices.Clone(msg.SecretKey)}
		case *pgproto3.ReadyForQuery:
			return c
		}
	}
}

func (c *syncCommitClient) send(messages ...pgproto3.FrontendMessage) {
	for _, m := range messages {
		c.Send(m)
	}
	c.flush()
}

// awaitWaitEvent waits until the client's backend on the leader has the given wait event.
func (c *syncCommitClient) awaitWaitEvent(event string) {
	eventually(c.t, event, func() bool {
		return queryInt(c.t, c.leader, "select count(*) from pg_stat_activity where wait_event = '"+event+"' and application_name = '"+c.name+"'") > 0
	})
}

// response returns the messages up to ReadyForQuery or the end of the connection. It leaves out
// parameter reports, and shortens errors to their SQLSTATE.
func (c *syncCommitClient) response() string {
	_ = c.conn.SetReadDeadline(time.Now().Add(30 * time.Second))
	var lines []string
	for {
		msg, err := c.Receive()
		if err != nil {
			return strings.Join(append(lines, "closed"), ", ")
		}
		switch msg := msg.(type) {
		case *pgproto3.ErrorResponse:
			lines = append(lines, msg.Code)
		case *pgproto3.NoticeResponse:
			lines = append(lines, msg.SeverityUnlocalized)
		case *pgproto3.CommandComplete:
			lines = append(lines, string(msg.CommandTag))
		case *pgproto3.ReadyForQuery:
			return strings.Join(append(lines, "ready "+string(msg.TxStatus)), ", ")
		}
	}
}

func (c *syncCommitClient) sendCancelRequest() {
	packet, err := (&pgproto3.CancelRequest{ProcessID: c.key.ProcessID, SecretKey: c.key.SecretKey}).Encode(nil)
	pgtest.Must(c.t, err)
	_, err = dialTCP(c.t, c.p.addr).Write(packet)
	pgtest.Must(c.t, err)
}

// signalBackend calls a function such as pg_cancel_backend on a direct connection, so that the
// proxy does not know of the signal.
func (c *syncCommitClient) signalBackend(function string) {
	mustExec(c.t, c.leader, "select "+function+"(pid) from pg_stat_activity where wait_event = 'SyncRep' and application_name = '"+c.name+"'")
}

func (c *syncCommitClient) cancelBackend() { c.signalBackend("pg_cancel_backend") }

func (c *syncCommitClient) consoleID() uint64 {
	for _, client := range c.p.server.List() {
		if client.Application == c.name {
			return client.ID
		}
	}
	c.t.Fatal("the client is not listed")
	return 0
}

// TestCancelledSyncCommit cancels commits that wait for a standby that does not exist.
func TestCancelledSyncCommit(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	cluster := pgtest.Start(t, pgcluster.Options{Followers: 1, Settings: map[string]string{
		"synchronous_commit": "local", "max_prepared_transactions": "5", "max_connections": "200",
	}})
	leader := cluster.Nodes()[0]
	mustExec(t, connectDirect(t, leader), "create table paid(i int)", "create role quiet login superuser", "alter role quiet set client_min_messages = error",
		"create procedure pay() language plpgsql as 'begin insert into paid values (1); commit; end'",
		"create function pay_quietly() returns void language plpgsql as $$begin execute 'set local client_min' || '_messages = error'; insert into paid values (1); end$$")
	follower := queryString(t, connectDirect(t, leader), "select application_name from pg_stat_replication where application_name <> 'lsnproxy-stream'")
	// One standby has every commit, but two are required.
	pgtest.Must(t, leader.Set(t.Context(), "synchronous_standby_names", fmt.Sprintf("ANY 2 (%q, missing)", follower)))
	start := func(change func(*settings)) *proxy {
		p := startProxy(t, cluster, func(s *settings) {
			s.session.SyncCommits, s.session.LeaderWait, s.pool.Limits.Size = true, time.Second, 60
			change(s)
		})
		p.awaitFollowers(t, 1)
		p.awaitCatalog(t)
		return p
	}
	p := start(func(*settings) {})
	async := start(func(s *settings) { s.session.SyncCommits = false })
	sessionMode := start(func(s *settings) {
		s.session.PolicyOf = func(string, string) session.Policy { return session.Policy{Mode: session.ModeSession} }
	})
	peer := start(func(s *settings) { s.session.CancelPeers = []string{p.addr} })
	impatient := start(func(s *settings) { s.session.Timeouts.Query = time.Second })

	type messages = []pgproto3.FrontendMessage
	const insert = "insert into paid values (1)"
	simple := func(sql string) messages { return messages{&pgproto3.Query{String: sql}} }
	extended := func(statements ...string) (all messages) {
		for _, sql := range statements {
			all = append(all, &pgproto3.Parse{Query: sql}, &pgproto3.Bind{}, &pgproto3.Execute{})
		}
		return append(all, &pgproto3.Sync{})
	}
	type testCase struct {
		name      string
		proxy     *proxy
		params    map[string]string
		before    []string
		request   messages
		waitEvent string
		interrupt func(*syncCommitClient)
		want      string
	}
	const unknown = "08007, ready I"
	var cases []testCase
	for _, c := range []testCase{
		{name: "autocommit", request: simple(insert), want: unknown},
		{name: "commit", before: []string{"begin", insert}, request: simple("commit"), want: unknown},
		{name: "chain", before: []string{"begin", insert}, request: simple("commit and chain"), want: unknown},
		{name: "several", request: simple("begin; " + insert + "; commit; select 1"), want: "BEGIN, INSERT 0 1, " + unknown},
		{name: "pipeline", request: extended(insert, insert), want: "INSERT 0 1, INSERT 0 1, " + unknown},
		// The proxy has answered the first BEGIN on its own, so the client must end a transaction.
		{name: "extended commit", request: extended("begin", insert, "commit", "begin"), want: "BEGIN, INSERT 0 1, 08007, ready E"},
		{name: "copy", request: append(simple("copy paid from stdin"), &pgproto3.CopyData{Data: []byte("1\n")}, &pgproto3.CopyDone{}), want: unknown},
		{name: "procedure", request: simple("call pay()"), want: unknown},
		{name: "pinned", before: []string{"listen payments"}, request: simple(insert), want: "08007, closed"},
		{name: "lazy token", before: []string{"set lsnproxy.delivery = lazy"}, request: simple(insert), want: unknown},
		{name: "no token", before: []string{"set lsnproxy.delivery = off"}, request: extended(insert), want: "INSERT 0 1, " + unknown},
		{name: "not committing", request: simple(insert + "; select pg_sleep(60)"), waitEvent: "PgSleep", want: "INSERT 0 1, 57014, ready I"},
	} {
		quiet := c
		quiet.name, quiet.params = "quiet "+c.name, map[string]string{"client_min_messages": "error"}
		cases = append(cases, c, quiet)
	}
	direct := (*syncCommitClient).cancelBackend
	cases = append(cases, []testCase{
		{name: "control", proxy: async, request: simple(insert), want: "WARNING, INSERT 0 1, ready I"},
		{name: "prepare", before: []string{"begin", insert}, request: simple("prepare transaction 'a'"), want: "08007, ready E"},
		{name: "hidden setting", request: extended("select pay_quietly()"), want: "SELECT 1, " + unknown},
		{
			name: "through another proxy", params: map[string]string{"client_min_messages": "error"}, request: simple(insert),
			interrupt: func(c *syncCommitClient) { c.p = peer; c.sendCancelRequest() }, want: unknown,
		},
		{name: "signal", request: simple(insert), interrupt: direct, want: unknown},
		{name: "signal after set", before: []string{"set client_min_messages = error"}, request: simple(insert), interrupt: direct, want: unknown},
		{name: "signal with role default", params: map[string]string{"user": "quiet"}, request: simple(insert), interrupt: direct, want: unknown},
		{
			name: "signal after set local", before: []string{"begin", "set local client_min_messages = error", insert},
			request: simple("commit"), interrupt: direct, want: unknown,
		},
		{name: "session mode", proxy: sessionMode, before: []string{"begin", insert}, request: simple("commit"), want: "08007, closed"},
		{name: "query timeout", proxy: impatient, request: simple(insert), interrupt: func(*syncCommitClient) {}, want: "08007, closed"},
		{name: "terminate", request: simple(insert), interrupt: func(c *syncCommitClient) { c.signalBackend("pg_terminate_backend") }, want: unknown},
		{
			name: "quiet terminate", params: map[string]string{"client_min_messages": "error"}, request: simple(insert),
			interrupt: func(c *syncCommitClient) { c.signalBackend("pg_terminate_backend") }, want: unknown,
		},
		{name: "console cancel", request: simple(insert), interrupt: func(c *syncCommitClient) { p.server.CancelClient(c.consoleID()) }, want: unknown},
		{name: "console kill", request: simple(insert), interrupt: func(c *syncCommitClient) { p.server.KillClient(c.consoleID()) }, want: "08007, closed"},
		{name: "statement timeout", before: []string{"set statement_timeout = '2s'"}, request: simple("call pay()"), interrupt: func(*syncCommitClient) {}, want: unknown},
	}...)

	var running groups.WaitGroup // the cases mostly wait, so they all run at once
	for _, tc := range cases {
		running.Go(func() {
			t.Run(tc.name, func(t *testing.T) {
				if tc.proxy == nil {
					tc.proxy = p
				}
				c := dialSyncCommitClient(t, tc.proxy, leader, tc.name, tc.params)
				for _, sql := range tc.before {
					c.send(simple(sql)...)
					if got := c.response(); strings.Contains(got, "08007") {
						t.Fatalf("%s: got %q", sql, got)
					}
				}
				c.send(tc.request...)
				switch {
				case strings.HasSuffix(tc.name, "timeout"):
				case tc.waitEvent != "":
					c.awaitWaitEvent(tc.waitEvent)
				default:
					c.awaitWaitEvent("SyncRep")
				}
				if tc.interrupt == nil {
					tc.interrupt = (*syncCommitClient).sendCancelRequest
				}
				tc.interrupt(c)
				if got := c.response(); got != tc.want {
					t.Errorf("got %q, want %q", got, tc.want)
				}
			})
		})
	}
	running.Wait()

	// If enough standbys confirm, a session that suppresses warnings commits as usual.
	patient := start(func(s *settings) { s.session.LeaderWait = 20 * time.Second })
	for _, names := range []string{fmt.Sprintf("FIRST 1 (missing, %q)", follower), fmt.Sprintf("%q", follower), ""} {
		pgtest.Must(t, leader.Set(t.Context(), "synchronous_standby_names", names))
		c := dialSyncCommitClient(t, patient, leader, "confirmed", map[string]string{"user": "quiet"})
		for _, request := range []messages{simple(insert), extended(insert)} {
			c.send(request...)
			if got := c.response(); got != "INSERT 0 1, ready I" {
				t.Errorf("with the standbys %s: got %q", names, got)
			}
		}
	}
}
