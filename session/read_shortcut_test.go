package session_test

import (
	"fmt"
	"net"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/lsnproxy/lsnproxy/internal/placement"
	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
	"github.com/lsnproxy/lsnproxy/session"
)

// unnamedTurn returns a turn that runs sql as the unnamed statement.
func unnamedTurn(sql string, params ...string) turn {
	return messageTurn(parse("", sql), bind("", "", params...), describeMsg('P', ""), execute("", 0), sync)
}

// preparedTurn returns a turn that runs a prepared statement.
func preparedTurn(name string, params ...string) turn {
	return messageTurn(bind("", name, params...), execute("", 0), sync)
}

// warmUpShortcut repeats a read until it takes the shortcut.
func (p *proxy) warmUpShortcut(t testing.TB, r *rawClient, read turn) {
	t.Helper()
	eventually(t, "a read on the shortcut", func() bool {
		before := p.server.Stat().Shortcuts
		r.exchange(read)
		return p.server.Stat().Shortcuts > before
	})
}

// shortcutConversations are conversations of a client that shares a single connection per server with a
// second client. An empty turn stands for a read by the second client. The first turn is repeated
// until it takes the shortcut.
var shortcutConversations = map[string]struct {
	turns []turn
	short uint64 // minimum number of later turns that take the shortcut; 0 means none may
}{
	"rows and none": {[]turn{
		query("select generate_series(1, 1)"), query("select generate_series(1, 50)"), query("select generate_series(1, 0)"),
	}, 2},
	"an error": {[]turn{query("select 1/1"), query("select 1/0"), query("select 4/2")}, 1},
	"a notice": {[]turn{query("select tells(0)"), query("select tells(1)"), query("select tells(0)")}, 1},
	"refused by the follower": {[]turn{
		query("select pretends(0)"), query("select pretends(1)"),
	}, 0},
	"more than a buffer": {[]turn{
		query("select repeat('x', 1)"), query("select repeat('x', 16400)"), query("select repeat('x', 900000)"), query("select repeat('x', 2)"),
	}, 1},
	"the unnamed statement stays": {[]turn{
		unnamedTurn("select $1::int", "1"), unnamedTurn("select $1::int", "2"), preparedTurn("", "3"),
		unnamedTurn("select $1::int", "4"),
		{},
		preparedTurn("", "5"), unnamedTurn("select $1::int", "x"), preparedTurn("", "6"),
	}, 2},
	"another's is put back": {[]turn{query("select 1"), {}, unnamedTurn("select 2")}, 1},
	"a Query ends it": {[]turn{
		query("select 1"), unnamedTurn("select 'kept'"), query("select 2"), preparedTurn(""),
	}, 1},
	"another's is not found": {[]turn{query("select 1"), query("select 2"), {}, preparedTurn(""), {}, query("select 3")}, 2},
	"unnamed statements that differ": {[]turn{
		query("select 1 + 1"), unnamedTurn("select 2 + 2"), unnamedTurn("select 3 + 3"), {}, preparedTurn(""),
	}, 2},
	"a name": {[]turn{
		query("select 1"), messageTurn(parse("s", "select $1::int + 1"), sync), preparedTurn("s", "1"), preparedTurn("s", "x"), preparedTurn("s"), preparedTurn("t", "1"),
		messageTurn(bind("", "s", "2"), describeMsg('P', ""), execute("", 0), sync), query("deallocate s"), preparedTurn("s", "3"),
	}, 2},
	"other forms": {[]turn{
		query("select 1"), messageTurn(parse("s", "select generate_series(1, 3)"), sync),
		messageTurn(bind("", "s"), execute("", 2), sync), messageTurn(bind("p", "s"), execute("p", 0), sync), messageTurn(bind("", "s"), sync),
		messageTurn(bind("", "s"), execute("", 0), bind("", "s"), execute("", 0), sync),
		rawTurn([]byte{'Q', 0, 0, 0, 15}, []byte("select 1\x00xx")),
	}, 0},
	"settings": {[]turn{
		query("select 1.5::float8, now() > '2000-01-01'"), query("set datestyle = german"),
		{},
		unnamedTurn("select date '2001-02-03'"),
		{},
		unnamedTurn("select date '2001-02-03'"), unnamedTurn("select date '2001-02-03'"),
		unnamedTurn("select date '2001-02-03'"), unnamedTurn("select date '2001-02-03'"),
	}, 1},
	"in a transaction": {[]turn{query("select 1"), query("begin read only"), query("select 2"), query("commit"), query("select 3")}, 1},
	"words for the proxy": {[]turn{
		query("select 1"),
		query("/* lsnproxy: consistency=none */ select 1"), query("/* lsnproxy: consistency=none */ select 1"), query("/* lsnproxy: consistency=none */ select 1"),
	}, 0},
}

// TestShortcutChangesNothing checks that responses and statistics are the same with and without the
// shortcut.
func TestShortcutChangesNothing(t *testing.T) {
	t.Parallel()
	start := func() *proxy {
		// A background commit that the follower has not reported yet would keep a read at auto off the shortcut.
		c := pgtest.Start(t, pgcluster.Options{Followers: 1, Settings: map[string]string{"autovacuum": "off"}})
		mustExec(t, connectDirect(t, c.Leader()),
			"create function tells(i int) returns int stable language plpgsql as 'begin if i > 0 then raise notice ''told''; end if; return i; end'",
			"create function pretends(i int) returns int stable language plpgsql as 'begin if i > 0 then raise sqlstate ''25006''; end if; return i; end'")
		pgtest.Must(t, c.WaitStreaming(t.Context()))
		p := startProxy(t, c, func(s *settings) { useLongWait(s); s.pool.Size = 1 })
		p.awaitFollowers(t, 1)
		p.awaitCatalog(t)
		p.awaitRelationMap(t, "postgres") // it discards the catalog
		p.awaitCatalog(t)
		return p
	}
	short, whole := start(), start()
	whole.server.DisableShortcut()
	for _, level := range []string{"auto", "session"} {
		for name, talk := range shortcutConversations {
			t.Run(level+"/"+name, func(t *testing.T) {
				got, gotCounts, shortcuts := runShortcutConversation(t, short, level, talk.turns, true)
				want, wantCounts, none := runShortcutConversation(t, whole, level, talk.turns, false)
				if !slices.Equal(got, want) {
					t.Errorf("heard\n%q\nwant\n%q", got, want)
				}
				// At auto, reads are speculative while the proxy cannot tell that it is the only one. Such a
				// read acquires a second connection if the first needs the session's settings.
				if level == "auto" {
					gotCounts["lent"] = min(gotCounts["lent"], wantCounts["lent"])
				}
				if !reflect.DeepEqual(gotCounts, wantCounts) {
					t.Errorf("counted %v, want %v", gotCounts, wantCounts)
				}
				if shortcuts < talk.short || talk.short == 0 && shortcuts > 0 || none > 0 {
					t.Errorf("%d and %d reads took the shortcut, want %d and none", shortcuts, none, talk.short)
				}
			})
		}
	}
}

// runShortcutConversation runs one conversation, and returns the responses and counts after its first turn.
func runShortcutConversation(t *testing.T, p *proxy, level string, turns []turn, warm bool) (heard []string, counted map[string]uint64, shortcuts uint64) {
	params := map[string]string{"lsnproxy.consistency": level}
	r, other := p.dialRaw(t, params), p.dialRaw(t, params)
	others := messageTurn(parse("", "select 'of another'"), bind("", ""), execute("", 1), sync)
	other.exchange(others)
	if r.exchange(turns[0]); warm {
		p.warmUpShortcut(t, r, turns[0])
	}
	before := statWhenIdle(t, p)
	for _, turn := range turns[1:] {
		if len(turn.bytes()) == 0 {
			other.exchange(others)
			continue
		}
		heard = append(heard, r.exchange(turn)...)
	}
	heard = append(heard, other.exchange(preparedTurn(""))...)
	after := statWhenIdle(t, p)
	counted = comparableCounts(&after)
	for name, n := range comparableCounts(&before) {
		counted[name] -= n
	}
	return heard, counted, after.Shortcuts - before.Shortcuts
}

// statWhenIdle returns the statistics once no task is running. A session may run an internal query
// after a response.
func statWhenIdle(t *testing.T, p *proxy) session.Stat {
	eventually(t, "no tasks", func() bool { return countTasks(p) == 0 })
	return p.server.Stat()
}

func comparableCounts(s *session.Stat) map[string]uint64 {
	d := s.Databases[0]
	return map[string]uint64{
		"queries": d.Queries, "transactions": d.Transactions, "lent": d.Lent, "received": d.Received, "sent": d.Sent, "bound": d.Bound,
		"timed on followers": d.OnFollowers.Count(), "reads on the leader": s.Reads[0], "reads on the follower": s.Reads[1], "replays": s.Replays["25006"],
	}
}

// TestShortcutInterrupted checks that cancelling, killing or disconnecting a client stops its read
// on the shortcut.
func TestShortcutInterrupted(t *testing.T) {
	t.Parallel()
	const app = "interrupted"
	sharedCluster(t)
	for name, interrupt := range map[string]func(*testing.T, *proxy, *pgconn.PgConn, func() error){
		"cancelled": func(t *testing.T, _ *proxy, conn *pgconn.PgConn, result func() error) {
			pgtest.Must(t, conn.CancelRequest(t.Context()))
			if err := result(); sqlState(err) != "57014" {
				t.Errorf("got %v", err)
			}
		},
		"killed": func(t *testing.T, p *proxy, _ *pgconn.PgConn, result func() error) {
			p.server.KillClient(findClient(t, p, app).ID)
			if err := result(); sqlState(err) != "57P01" {
				t.Errorf("got %v", err)
			}
		},
		"cancelled by its process id": func(t *testing.T, p *proxy, conn *pgconn.PgConn, result func() error) {
			mustExec(t, p.connect(t, ""), fmt.Sprintf("select pg_cancel_backend(%d)", conn.PID()))
			if err := result(); sqlState(err) != "57014" {
				t.Errorf("got %v", err)
			}
		},
		"its client is gone": func(t *testing.T, _ *proxy, conn *pgconn.PgConn, _ func() error) {
			pgtest.Must(t, conn.Conn().Close())
		},
	} {
		t.Run(name, func(t *testing.T) {
			p := startProxy(t, sharedCluster(t), nil)
			conn, result := sleepOnShortcut(t, p, app, 100)
			// A backend ignores a cancel request that arrives before it has read the statement.
			eventually(t, "the server runs the read", func() bool { return countActiveStatements(t, app) > 0 })
			interrupt(t, p, conn, result)
			eventually(t, "the abandoned statement ends", func() bool { return countActiveStatements(t, app) == 0 })
		})
	}
}

// TestShortcutSurvivesConnLossAndDrain checks that a read on the shortcut survives a lost connection and a graceful
// shutdown.
func TestShortcutSurvivesConnLossAndDrain(t *testing.T) {
	t.Parallel()
	const app = "goes_on"
	sharedCluster(t)
	for name, disturb := range map[string]func(*testing.T, *proxy){
		"its connection is lost": func(t *testing.T, p *proxy) {
			p.resetLink(findClient(t, p, app).Node)
			eventually(t, "the read runs again", func() bool { return p.server.Stat().Retries == 1 })
		},
		"the proxy ends": func(t *testing.T, p *proxy) {
			begun := time.Now()
			if p.server.Drain(0, time.Minute); time.Since(begun) > 50*time.Second {
				t.Error("the client was not disconnected after its read")
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			p := startProxy(t, sharedCluster(t), useLinks)
			_, result := sleepOnShortcut(t, p, app, 2)
			disturb(t, p)
			pgtest.Must(t, result())
		})
	}
}

// TestShortcutWaitsForConn checks that a read on the shortcut waits for a free connection, and can be
// cancelled or time out like any other read.
func TestShortcutWaitsForConn(t *testing.T) {
	t.Parallel()
	c := pgtest.Start(t, pgcluster.Options{Followers: 1})
	p := startProxy(t, c, func(s *settings) { s.pool.Size, s.pool.Wait = 1, 3*time.Second })
	p.awaitFollowers(t, 1)
	conn, holder := p.connect(t, "default_query_exec_mode=simple_protocol&application_name=in_line"), p.connect(t, "application_name=in_line")
	inLine := func() *pgconn.MultiResultReader {
		eventually(t, "a read on the shortcut", func() bool {
			before := p.server.Stat().Shortcuts
			mustExec(t, conn, "select 1")
			return p.server.Stat().Shortcuts > before
		})
		eventually(t, "the follower's connection is taken", func() bool {
			mustExec(t, holder, "rollback", "begin isolation level repeatable read read only")
			return servedByFollower(t, holder)
		})
		answer := conn.PgConn().Exec(t.Context(), "select 1")
		eventually(t, "the read waits", func() bool {
			return slices.ContainsFunc(p.server.List(), func(c session.Client) bool { return c.Waiting })
		})
		return answer
	}

	answer, before := inLine(), p.server.Stat().Shortcuts
	mustExec(t, holder, "rollback")
	if err := answer.Close(); err != nil || p.server.Stat().Shortcuts != before+1 {
		t.Errorf("its turn has come, and it has not gone on on the shortcut: %v", err)
	}

	answer = inLine()
	pgtest.Must(t, conn.PgConn().CancelRequest(t.Context()))
	if err := answer.Close(); sqlState(err) != "57014" {
		t.Errorf("cancelled: %v", err)
	}
	mustExec(t, holder, "rollback")

	if err := inLine().Close(); err != nil || servedByFollower(t, conn) {
		t.Errorf("its turn has not come in time, and the leader has not served it: %v", err)
	}
}

// sleepOnShortcut starts a read on the shortcut that sleeps for the given seconds. It returns the
// client and a function that waits for the result.
func sleepOnShortcut(t *testing.T, p *proxy, app string, seconds int) (conn *pgconn.PgConn, result func() error) {
	t.Helper()
	p.awaitFollowers(t, 2)
	client := p.connect(t, "default_query_exec_mode=simple_protocol&application_name="+app)
	eventually(t, "a read on the shortcut", func() bool {
		mustExec(t, client, "select pg_sleep(0)")
		return p.server.Stat().Shortcuts > 0
	})
	conn = client.PgConn()
	// Any one read may go to a task and stay there, for example if its follower has no idle connection.
	eventually(t, "the read is active without a task", func() bool {
		answer := conn.Exec(t.Context(), fmt.Sprintf("select pg_sleep(%d)", seconds))
		result = func() error { _, err := answer.ReadAll(); return err }
		isOnShortcut := func() bool { return findClient(t, p, app).State == "active" && countTasks(p) == 0 }
		eventually(t, "the read runs", func() bool { return isOnShortcut() || countActiveStatements(t, app) > 0 })
		if isOnShortcut() {
			return true
		}
		pgtest.Must(t, conn.CancelRequest(t.Context()))
		if err := result(); err != nil && sqlState(err) != "57014" {
			t.Fatal(err)
		}
		t.Log("the read stayed in a task:", queryString(t, client, "show lsnproxy.route"))
		return false
	})
	return conn, result
}

func findClient(t *testing.T, p *proxy, app string) session.Client {
	t.Helper()
	all := p.server.List()
	i := slices.IndexFunc(all, func(c session.Client) bool { return c.Application == app })
	if i < 0 {
		t.Fatalf("no client %s among %+v", app, all)
	}
	return all[i]
}

// TestShortcutToSlowClient checks that no response data is lost when the client's socket
// buffer is full.
func TestShortcutToSlowClient(t *testing.T) {
	t.Parallel()
	p := startProxy(t, sharedCluster(t), nil)
	p.awaitFollowers(t, 2)
	r := p.dialRaw(t, nil)
	pgtest.Must(t, r.conn.(*net.TCPConn).SetReadBuffer(64<<10))
	read := func(i int) turn { return query(fmt.Sprintf("select repeat('x', 7000), %d", i)) }
	p.warmUpShortcut(t, r, read(0))
	asked := 0
	for stuck := false; !stuck; asked++ {
		before, now := p.server.Stat(), session.Stat{}
		r.Send(read(asked).send[0])
		r.flush()
		eventually(t, "the read is over", func() bool { now = p.server.Stat(); return !slices.Equal(now.Reads, before.Reads) })
		// After the periodic load of the catalog, a task serves the next reads.
		stuck = now.Shortcuts > before.Shortcuts && p.server.List()[0].State == "active"
	}
	if c := p.server.List()[0]; c.Holds {
		t.Errorf("a connection is held for an answer that has come: %+v", c)
	}
	for i := range asked {
		if got, want := r.untilReady()[1], fmt.Sprintf("DataRow (7000 bytes) %d", i); got != want {
			t.Fatalf("got %q, want %q", got, want)
		}
	}
	p.warmUpShortcut(t, r, read(0))
}

// TestShortcutRespectsLevels checks that, with a lagging follower, a read that has been taking the
// shortcut misses only the writes that its level allows it to miss.
func TestShortcutRespectsLevels(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	c := pgtest.Start(t, pgcluster.Options{Followers: 1})
	follower, past := c.Followers()[0], connectDirect(t, c.Leader())
	mustExec(t, past, "create table promised (i int)")
	read := query("select count(*) from promised")
	rows := 0
	for level, sees := range map[string]string{"eventual": "", "session": "its own", "service": "its own, the proxy's", "strong": "its own, the proxy's, anybody's"} {
		for _, whose := range []string{"its own", "the proxy's", "anybody's"} {
			t.Run(level+" "+whose, func(t *testing.T) {
				pgtest.Must(t, c.WaitStreaming(t.Context()))
				p := startProxy(t, c, func(s *settings) { s.watch.Interval = time.Second }) // so that no sample reveals the write
				p.awaitFollowers(t, 1)
				r, other := p.dialRaw(t, map[string]string{"options": "-c lsnproxy.consistency=" + level}), p.connect(t, "")
				p.warmUpShortcut(t, r, read)
				pgtest.Must(t, follower.SetApplyDelay(t.Context(), time.Hour))
				defer func() { pgtest.Must(t, follower.SetApplyDelay(t.Context(), 0)) }()
				const write = "insert into promised values (1)"
				switch rows++; whose {
				case "its own":
					r.exchange(query(write))
				case "the proxy's":
					mustExec(t, other, write)
				default:
					mustExec(t, past, write)
				}
				fresh := r.exchange(read)[1] == fmt.Sprint("DataRow ", rows)
				if strings.Contains(sees, whose) && !fresh {
					t.Error("the write was missed")
				} else if fresh && !strings.Contains(sees, whose) && p.server.Stat().Reads[0] == 0 {
					t.Error("the control has not shown the hazard")
				}
			})
		}
	}
}

// TestFailedSpeculation checks that a speculative read that missed a commit is retried, whatever its first
// response was. Its connection is reused unless that response is slow.
func TestFailedSpeculation(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	c := pgtest.Start(t, pgcluster.Options{Followers: 1})
	follower, past := c.Followers()[0], connectDirect(t, c.Leader())
	mustExec(t, past, "create table guessed (i int)", "insert into guessed values (1)")
	pgtest.Must(t, c.WaitStreaming(t.Context()))
	for name, first := range map[string]struct {
		sql  string // sees i = 0 only in the speculative attempt
		long bool
	}{
		"a row":    {sql: "select i from guessed"},
		"large":    {sql: "select i, repeat('x', 1000 + 100000 * (1 - i)) from guessed"},
		"an error": {sql: "select 1 / i from guessed"},
		"never":    {sql: "select i, pg_sleep(100 * (1 - i)) from guessed", long: true},
	} {
		t.Run(name, func(t *testing.T) {
			p := startProxy(t, c, func(s *settings) {
				withoutWALStream(s) // the stream would report the commit before the read is sent
				s.setWait(50 * time.Millisecond)
				s.watch.Interval, s.session.Policy.Level = time.Second, placement.LevelStrong
			})
			p.awaitFollowers(t, 1)
			r := p.dialRaw(t, map[string]string{"application_name": "guesses"})
			r.exchange(messageTurn(parse("s", first.sql), sync))
			kept := false
			eventually(t, "a wrong guess", func() bool {
				p.warmUpShortcut(t, r, preparedTurn("s"))
				mustExec(t, past, "update guessed set i = 0")
				p.warmUpShortcut(t, r, query("select count(*) from guessed"))
				pgtest.Must(t, follower.PauseReplay(t.Context()))
				defer func() { pgtest.Must(t, follower.ResumeReplay(t.Context())) }()
				mustExec(t, past, "update guessed set i = 1")
				wrong, destroyed := p.server.Stat().WrongGuesses, countDiscardedConns(p)
				if got := r.exchange(preparedTurn("s")); len(got) != 4 || !strings.HasPrefix(got[1], "DataRow 1") {
					t.Fatalf("got %q", got)
				}
				kept = countDiscardedConns(p) == destroyed
				return p.server.Stat().WrongGuesses > wrong && kept != first.long // on a busy machine any response can be slow
			})
			eventually(t, "the abandoned statement ends", func() bool {
				return queryInt(t, connectDirect(t, follower), "select count(*) from pg_stat_activity where state = 'active' and application_name = 'guesses'") == 0
			})
		})
	}
}

func countDiscardedConns(p *proxy) (n uint64) {
	for _, g := range p.pool.Stat() {
		n += g.Destroyed
	}
	return n
}
