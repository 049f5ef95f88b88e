package lagwatch

import (
	"io"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
	"github.com/lsnproxy/lsnproxy/topology"
)

// TestLoginErrorClassification checks which SQLSTATEs count as a loginError, and which of those
// mean that the server rejects all clients.
func TestLoginErrorClassification(t *testing.T) {
	for code, want := range map[string]string{
		"57P03": "rejects all clients", "53300": "refuses this login", "28P01": "refuses this login",
		"57014": "refuses this login", // 57014 is an authentication timeout
		"57P01": "", "57P02": "",
	} {
		got := ""
		if r := asLoginError(wrapLoginError(&pgconn.PgError{Code: code})); r != nil && r.isServerRejectingAllClients() {
			got = "rejects all clients"
		} else if r != nil {
			got = "refuses this login"
		}
		if got != want {
			t.Errorf("%s: %q, want %q", code, got, want)
		}
	}
	if asLoginError(wrapLoginError(nil)) != nil || wrapLoginError(io.EOF) != io.EOF {
		t.Error("an error that did not come from a server was classified as a login error")
	}
}

// TestSmartShutdown checks that the watcher detects a smart shutdown, during which existing
// connections still work, and closes its connections so that the server can stop.
func TestSmartShutdown(t *testing.T) {
	t.Parallel()
	c := pgtest.Start(t, pgcluster.Options{Followers: 1, Settings: quietSettings})
	w := startWatcher(t, Options{Interval: 20 * time.Millisecond, NudgeAfter: time.Millisecond}, c.Nodes()...)
	w.awaitStates("leader 0: usable usable")
	for i, n := range c.Nodes() {
		client := dialNode(t, n)
		if i == 0 { // make the nudger open its connection too
			exec(t, client, "BEGIN")
			exec(t, client, "SELECT pg_logical_emit_message(true, '', 'not flushed')")
			need, ready := replayCondition(1, w.currentToken())
			w.awaitView("a nudge has it flushed", need, ready)
			exec(t, client, "COMMIT")
		}
		ended := make(chan error, 1)
		go func() { ended <- n.Stop(pgcluster.Smart) }()
		if i == 0 {
			refused := func() bool {
				conn, err := pgx.Connect(soon(t), n.URL("postgres"))
				if err == nil {
					_ = conn.Close(soon(t))
				}
				return err != nil
			}
			pgtest.Eventually(t, "the server rejects new connections", refused)
			w.Doubt(i) // for the follower, the periodic probe must detect the shutdown
		}
		w.awaitView("it is seen to reject", Need{Node: -1}, func(v *topology.View) bool {
			return v.Nodes[i].State == topology.Rejecting && strings.Contains(v.Nodes[i].Detail, "shutting down")
		})
		if v := w.board.View(); v.Leader != topology.NoLeader {
			t.Errorf("%s is being shut down, and the view is %s", n.Name(), summarizeView(v))
		}
		alone := "SELECT count(*) FROM pg_stat_activity WHERE backend_type = 'client backend' AND pid <> pg_backend_pid()"
		pgtest.Eventually(t, "the client is alone", func() bool { return queryValue[int](t, client, alone) == 0 })
		select {
		case err := <-ended:
			t.Errorf("control: the server stopped while a client was connected: %v", err)
		default:
		}
		must(t, client.Close(soon(t)))
		must(t, <-ended)
		w.awaitView("it is gone", Need{Node: -1}, func(v *topology.View) bool { return v.Nodes[i].State == topology.Down })
	}
	must(t, c.Nodes()[0].Start(soon(t)))
	w.awaitStates("leader 0: usable down")
}

// TestLeaderSurvivesRefusedLogin checks that a leader that refuses the watcher's logins remains the
// leader. The warning must appear even before the monitor connection is lost.
func TestLeaderSurvivesRefusedLogin(t *testing.T) {
	t.Parallel()
	c := pgtest.Start(t, pgcluster.Options{Settings: map[string]string{"max_connections": "10"}})
	leader := c.Leader()
	admin := dialNode(t, leader)
	exec(t, admin, "CREATE ROLE watch LOGIN IN ROLE pg_monitor")
	var all []*pgx.Conn
	for _, way := range []struct {
		name, why string
		shut      func()
		open      func()
	}{
		{
			"full server", "SQLSTATE 53300",
			func() {
				for {
					conn, err := pgx.Connect(soon(t), leader.URL("postgres"))
					if err != nil {
						return
					}
					all = append(all, conn)
				}
			},
			func() {
				for _, conn := range all {
					must(t, conn.Close(soon(t)))
				}
			},
		},
		{
			"limit of the role", "too many connections for role",
			func() { exec(t, admin, "ALTER ROLE watch CONNECTION LIMIT 0") },
			func() { exec(t, admin, "ALTER ROLE watch CONNECTION LIMIT -1") },
		},
		{
			"NOLOGIN", "not permitted to log in",
			func() { exec(t, admin, "ALTER ROLE watch NOLOGIN") },
			func() { exec(t, admin, "ALTER ROLE watch LOGIN") },
		},
		{
			"pg_hba.conf", "pg_hba.conf",
			func() {
				must(t, leader.WriteFile("pg_hba.conf", []byte("host all postgres 127.0.0.1/32 trust\n")))
				exec(t, admin, "SELECT pg_reload_conf()")
			},
			func() {
				must(t, leader.WriteFile("pg_hba.conf", []byte("host all all 127.0.0.1/32 trust\n")))
				exec(t, admin, "SELECT pg_reload_conf()")
			},
		},
	} {
		t.Run(way.name, func(t *testing.T) {
			w := startWatcher(t, Options{User: "watch", Interval: 20 * time.Millisecond}, leader)
			w.awaitStates("leader 0: usable")
			lost := make(chan struct{})
			defer w.Await(Need{Node: -1}, func(v *topology.View) bool { return v.Leader != 0 }, func() { close(lost) }).Cancel()
			told := func(v *topology.View) bool { return strings.Contains(v.Nodes[0].Detail, way.why) }

			way.shut()
			for end := time.Now().Add(20 * time.Second); !told(w.board.View()) && time.Now().Before(end); time.Sleep(time.Millisecond) {
				w.Doubt(0) // repeated, because a reload of pg_hba.conf takes effect asynchronously
			}
			if !told(w.board.View()) {
				t.Errorf("no warning while the monitor connection is open: %+v", w.board.View().Nodes[0])
			}
			w.awaitEstablishedConnection()
			exec(t, admin, "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE application_name = 'lsnproxy-watch'")
			failures := w.Stat().Nodes[0].Failures
			pgtest.Eventually(t, "the watcher is refused again and again", func() bool { return w.Stat().Nodes[0].Failures > failures+5 })
			select {
			case <-lost:
				t.Error("there was a view without a leader")
			default:
			}
			if v := w.board.View(); !told(v) || summarizeView(v) != "leader 0: usable" {
				t.Errorf("then it is shown as %+v", v.Nodes[0])
			}
			if n := w.log.countLines("WARN", way.why); n != 1 {
				t.Errorf("%d warnings, want one", n)
			}

			way.open()
			w.awaitView("the server accepts the watcher's login", Need{Node: -1}, func(v *topology.View) bool {
				return v.Nodes[0].Detail == "" && v.Nodes[0].Sampled > v.Nodes[0].Watched
			})
			w.expectLogLines(2, "node changed", "usable", "was=usable")
		})
	}

	// Control: after a restart the node's role is unknown, so a refused login makes it Down.
	w := startWatcher(t, Options{User: "watch", Interval: 20 * time.Millisecond}, leader)
	w.awaitStates("leader 0: usable")
	exec(t, admin, "ALTER ROLE watch CONNECTION LIMIT 0")
	must(t, leader.Restart(soon(t)))
	w.awaitView("it is refused", Need{Node: -1}, func(v *topology.View) bool {
		return summarizeView(v) == "no leader: down" && strings.Contains(v.Nodes[0].Detail, "too many connections")
	})
}

// TestServerCannotFork checks that a fork failure, which the server reports in the format of
// protocol 2, is treated like a full server: the leader remains the leader.
func TestServerCannotFork(t *testing.T) {
	t.Parallel()
	leader := pgtest.Start(t, pgcluster.Options{}).Leader()
	var poor atomic.Bool
	way := pgtest.NewSpoiler(t, leader.Addr(), func([]byte) pgtest.Meddler {
		if !poor.Load() {
			return nil
		}
		return func(proxy io.Writer, _ []byte) (bool, error) {
			_, err := io.WriteString(proxy, "Ecould not fork new process for connection: Cannot allocate memory\n\x00")
			return true, err
		}
	})
	w := startWatcherAt(t, fastOptions, way.Addr())
	w.awaitStates("leader 0: usable")
	lost := make(chan struct{})
	defer w.Await(Need{Node: -1}, func(v *topology.View) bool { return v.Leader != 0 }, func() { close(lost) }).Cancel()
	w.awaitEstablishedConnection()
	poor.Store(true)
	exec(t, dialNode(t, leader), "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE application_name = 'lsnproxy-watch'")
	pgtest.Eventually(t, "the watcher is refused again and again", func() bool { return w.Stat().Nodes[0].Failures > 5 })
	select {
	case <-lost:
		t.Error("there was a view without a leader")
	default:
	}
	const why = "could not fork new process for connection: Cannot allocate memory (SQLSTATE 53000)"
	if n := w.board.View().Nodes[0]; !strings.HasSuffix(n.Detail, why) {
		t.Errorf("it is shown as %+v", n)
	}
	poor.Store(false)
	w.awaitView("the server accepts the watcher's login", Need{Node: -1}, func(v *topology.View) bool { return v.Nodes[0].Detail == "" })
}

// TestFullServers checks that a watcher with the REPLICATION attribute monitors full servers
// through a WAL sender slot, and returns to an ordinary slot when one is free. It must never keep
// the last WAL sender slot.
func TestFullServers(t *testing.T) {
	t.Parallel()
	c := pgtest.Start(t, pgcluster.Options{Followers: 1, Settings: map[string]string{
		"max_connections": "100", "superuser_reserved_connections": "88", "max_wal_senders": "10",
	}})
	admin := dialNode(t, c.Leader())
	exec(t, admin, "CREATE ROLE watch LOGIN REPLICATION IN ROLE pg_monitor")
	must(t, c.WaitStreaming(soon(t)))
	follower := dialNode(t, c.Nodes()[1])
	pgtest.Eventually(t, "the follower knows the role", func() bool {
		return queryValue[bool](t, follower, "SELECT EXISTS (SELECT FROM pg_roles WHERE rolname = 'watch')")
	})
	emptyLeader, emptyFollower := pgtest.ExhaustConnections(t, c.Nodes()[0]), pgtest.ExhaustConnections(t, c.Nodes()[1])

	o := fastOptions
	o.User, o.NudgeAfter = "watch", never
	w := startWatcher(t, o, c.Nodes()...)
	v := w.awaitStates("leader 0: usable usable")
	for _, n := range v.Nodes {
		if !strings.Contains(n.Detail, "SQLSTATE 53300") {
			t.Errorf("it is full, and shown as %+v", n)
		}
	}
	exec(t, admin, "CREATE TABLE kept (k int)")
	need, ready := replayCondition(1, w.currentToken())
	w.awaitView("the follower has the table", need, ready)

	const places = "SELECT 10 - count(*) FROM pg_stat_replication"
	for queryValue[int](t, admin, places) > 1 {
		conn, err := pgx.Connect(soon(t), c.Leader().URL("postgres")+"&replication=database")
		must(t, err)
		defer conn.Close(soon(t))
	}
	late := startWatcher(t, o, c.Nodes()...)
	late.awaitView("a second watcher finds no free slot", Need{Node: -1}, func(v *topology.View) bool {
		return v.Nodes[0].State == topology.Down && strings.Contains(v.Nodes[0].Detail, "SQLSTATE 53300")
	})
	pgtest.Eventually(t, "the last WAL sender slot is free again", func() bool { return queryValue[int](t, admin, places) == 1 })

	emptyLeader()
	emptyFollower()
	for _, w := range []*testWatcher{w, late} {
		w.awaitView("all is well", Need{Node: -1}, func(v *topology.View) bool {
			return summarizeView(v) == "leader 0: usable usable" && v.Nodes[0].Detail+v.Nodes[1].Detail == ""
		})
	}
	for _, conn := range []*pgx.Conn{admin, follower} {
		pgtest.Eventually(t, "no WAL sender slot is used by a watcher", func() bool {
			return queryValue[int](t, conn, "SELECT count(*) FROM pg_stat_replication WHERE application_name = 'lsnproxy-watch'") == 0
		})
	}
}

func TestLeaderThatAcceptsNoNewConnectionGetsAWarning(t *testing.T) {
	t.Parallel()
	leader := pgtest.Start(t, pgcluster.Options{Faults: true}).Leader()
	w := startWatcher(t, Options{}, leader)
	w.awaitStates("leader 0: usable")
	warns := func() bool {
		w.Doubt(0)
		return strings.Contains(w.board.View().Nodes[0].Detail, "new ones fail")
	}
	must(t, leader.Network().Refuse())
	pgtest.Eventually(t, "there is a warning", warns)
	w.awaitStates("leader 0: usable")
	must(t, leader.Network().Heal())
	pgtest.Eventually(t, "the warning ends", func() bool { return !warns() })
}
