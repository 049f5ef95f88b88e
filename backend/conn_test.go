package backend_test

import (
	"bytes"
	"context"
	"errors"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/reactor"
	"github.com/lsnproxy/lsnproxy/wire"
)

// runAndCancel starts a long query, cancels it and returns the SQLSTATE with which it ended.
func runAndCancel(t *testing.T, task *reactor.Task, c *backend.Conn) string {
	pid := queryValue(t, c, "SELECT pg_backend_pid()")
	if _, err := c.Net.Write(wire.AppendQuery(nil, "SELECT pg_sleep(60)")); err != nil {
		t.Error(err)
		return ""
	}
	task.Offload(func() {
		eventually(t, "the query runs", func() bool {
			return runSQL(t, "SELECT count(*) FROM pg_stat_activity WHERE query = 'SELECT pg_sleep(60)' AND pid = "+pid)[0][0] == "1"
		})
		if err := c.Cancel(); err != nil {
			t.Error(err)
		}
	})
	code := ""
	for {
		msg, err := readMessage(c.Net)
		if err != nil {
			t.Error(err)
			return ""
		}
		switch msg[0] {
		case wire.ErrorResponse:
			code = string(wire.Field(msg, 'C'))
		case wire.ReadyForQuery:
			return code
		}
	}
}

// TestCancel checks that the running query is cancelled, that the connection stays usable, and that
// no later query is affected once Cancel has returned.
func TestCancel(t *testing.T) {
	l := newEngine(t, 1).Loops()[0]
	c := dial(t, server.Addr(), superuserLogin())
	runOnLoop(t, l, func(task *reactor.Task) {
		if err := c.Adopt(l); err != nil {
			t.Error(err)
			return
		}
		defer c.Close()
		if got := runAndCancel(t, task, c); got != "57014" {
			t.Errorf("the query ended with %q", got)
		}
		for range 20 {
			task.Offload(func() { must(t, c.Cancel()) }) // no query is running, so the server ignores it
			if got := queryValue(t, c, "SELECT 'alive'"); got != "alive" {
				t.Errorf("the connection says %q", got)
			}
		}
	})
	must(t, c.Cancel()) // cancelling on a closed connection is harmless
}

// TestMove checks that a connection keeps working as it moves between loops.
func TestMove(t *testing.T) {
	loops := newEngine(t, 3).Loops()
	c := dial(t, server.Addr(), superuserLogin())
	pid := ""
	for i := range 9 {
		l := loops[i%len(loops)]
		runOnLoop(t, l, func(*reactor.Task) {
			if err := c.Adopt(l); err != nil {
				t.Error(err)
				return
			}
			got := queryValue(t, c, "SELECT pg_backend_pid()")
			if pid == "" {
				pid = got
			}
			if got == "" || got != pid {
				t.Errorf("process %s, before %s", got, pid)
			}
			c.Net.Detach()
		})
	}
	runOnLoop(t, loops[0], func(*reactor.Task) {
		if err := c.Adopt(loops[0]); err != nil {
			t.Error(err)
		}
		c.Close()
	})
	eventually(t, "the server process ends", func() bool {
		return runSQL(t, "SELECT count(*) FROM pg_stat_activity WHERE pid = "+pid)[0][0] == "0"
	})
}

// TestCloseSendsTerminate checks that Close sends Terminate, whether or not the connection is
// attached to a loop.
func TestCloseSendsTerminate(t *testing.T) {
	l := newEngine(t, 1).Loops()[0]
	for _, adopted := range []bool{false, true} {
		r := newRelay(t, "tcp", "127.0.0.1:0")
		c := dial(t, r.ln.Addr().String(), superuserLogin())
		if adopted {
			runOnLoop(t, l, func(*reactor.Task) {
				if err := c.Adopt(l); err != nil {
					t.Error(err)
				}
				c.Close()
			})
		} else {
			c.Close()
		}
		eventually(t, "a Terminate reaches the server", func() bool {
			return bytes.HasSuffix(r.clientBytes(), wire.AppendTerminate(nil))
		})
	}
}

func TestAsk(t *testing.T) {
	got := runSQL(t, "SELECT i, NULLIF(i, 2), 'x' || i FROM generate_series(1, 3) i; SELECT 'second'")
	want := [][]string{{"1", "1", "x1"}, {"2", "", "x2"}, {"3", "3", "x3"}, {"second"}}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Error(diff)
	}
	for query, code := range map[string]string{"SELEKT": "42601", "SELECT 1; SELECT 1/0": "22012"} {
		rows, err := backend.Ask(soon(t), server.Addr(), superuserLogin(), query)
		var pg *pgconn.PgError
		if !errors.As(err, &pg) || pg.Code != code || rows != nil {
			t.Errorf("%s: %v, %v", query, rows, err)
		}
	}
	// A FATAL error is returned even though the server closes the connection right after it.
	_, err := backend.Ask(soon(t), server.Addr(), superuserLogin(), "SELECT pg_terminate_backend(pg_backend_pid())")
	if pg := (*pgconn.PgError)(nil); !errors.As(err, &pg) || pg.Code != "57P01" {
		t.Errorf("a terminated connection: %v", err)
	}
	if _, err := backend.Ask(soon(t), server.Addr(), superuserLogin(), "COPY pg_description FROM STDIN"); err == nil {
		t.Error("Ask has no data to copy")
	}
}

func TestAskEndsWithContext(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
	defer cancel()
	start := time.Now()
	_, err := backend.Ask(ctx, server.Addr(), superuserLogin(), "SELECT pg_sleep(60)")
	if !errors.Is(err, context.DeadlineExceeded) || time.Since(start) > 10*time.Second {
		t.Errorf("after %s: %v", time.Since(start), err)
	}
	runSQL(t, "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE query = 'SELECT pg_sleep(60)'")
}

// An internal connection has no timeouts, whichever of them the server's version lets a role set.
func TestInternalConnectionHasNoTimeouts(t *testing.T) {
	const timeouts = "FROM pg_settings WHERE name LIKE '%timeout' AND context = 'user' AND name !~ '^(tcp|wal)_'"
	_, err := backend.Ask(soon(t), server.Addr(), superuserLogin(), `CREATE ROLE hasty LOGIN; DO $$DECLARE n text; BEGIN
 FOR n IN SELECT name `+timeouts+` LOOP EXECUTE format('ALTER ROLE hasty SET %I = 60000', n); END LOOP; END$$`)
	if err != nil {
		t.Fatal(err)
	}
	const sql = "SELECT name " + timeouts + " AND setting <> '0'"
	login := backend.Login{User: "hasty", Database: "postgres"}
	if rows, err := backend.Ask(soon(t), server.Addr(), login, sql); err != nil || len(rows) < 4 {
		t.Errorf("a plain connection has the timeouts %q, %v", rows, err)
	}
	if rows, err := backend.AskInternal(soon(t), server.Addr(), login, sql); err != nil || len(rows) > 0 {
		t.Errorf("an internal connection has the timeouts %q, %v", rows, err)
	}
}
