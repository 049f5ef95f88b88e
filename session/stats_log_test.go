package session_test

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"net"
	"strings"
	groups "sync" // this package declares a variable named sync
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
	"github.com/lsnproxy/lsnproxy/session"
)

// logBuffer is a log buffer that is safe for concurrent use.
type logBuffer struct {
	mu   groups.Mutex
	text bytes.Buffer
}

func (r *logBuffer) Write(p []byte) (int, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.text.Write(p)
}

// linesContaining returns the logged lines that contain all of the words.
func (r *logBuffer) linesContaining(words ...string) (found []string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for line := range strings.Lines(r.text.String()) {
		has := true
		for _, w := range words {
			has = has && strings.Contains(line, w)
		}
		if has {
			found = append(found, line)
		}
	}
	return found
}

// connectWithRetry connects with the given application_name, retrying while the pool's only connection is
// busy.
func (p *proxy) connectWithRetry(t *testing.T, name string) (conn *pgx.Conn) {
	t.Helper()
	eventually(t, name+" to be let in", func() bool {
		var err error
		conn, err = pgx.Connect(t.Context(), p.url("application_name="+name))
		return err == nil
	})
	t.Cleanup(func() { _ = conn.Close(context.Background()) })
	return conn
}

// TestLog checks that only the enabled client events are logged, and that repeated errors are
// logged once.
func TestLog(t *testing.T) {
	t.Parallel()
	var log, quiet logBuffer
	with := func(to *logBuffer, what session.Logging) *proxy {
		return startProxy(t, sharedCluster(t), func(s *settings) {
			s.session.Log, s.session.Logging = slog.New(slog.NewTextHandler(to, nil)), what
			s.pool.Limits.Size, s.pool.Limits.Wait = 1, 200*time.Millisecond
		})
	}
	for to, what := range map[*logBuffer]session.Logging{&log: {Connections: true, Disconnections: true, Errors: true}, &quiet: {}} {
		p := with(to, what)
		p.awaitFollowers(t, 2)
		one, other := p.connectWithRetry(t, "one"), p.connectWithRetry(t, "other")
		mustExec(t, one, "begin", "create temp table held()")
		for range 3 {
			if got := errorCode(t, other, "create table never()"); got != "53300" {
				t.Errorf("with all connections in use: %q", got)
			}
		}
		mustExec(t, one, "rollback")
		if err := one.Close(context.WithoutCancel(t.Context())); err != nil {
			t.Error(err)
		}
	}
	eventually(t, "a line for each event", func() bool {
		return len(log.linesContaining("client connected", "user=postgres", "database=postgres", "application_name=one", "tls=false")) == 1 &&
			len(log.linesContaining("client connected", "application_name=other")) == 1 &&
			len(log.linesContaining("client disconnected", "user=postgres", "closed the connection")) == 1
	})
	if found := log.linesContaining("no server connection became free in time", "sqlstate=53300"); len(found) != 1 {
		t.Errorf("want one line for three equal errors: %q", found)
	}
	if found := quiet.linesContaining("client"); len(found) > 0 {
		t.Errorf("logged although disabled: %q", found)
	}
}

// TestRefusedWithReason checks that if no server is usable, the error includes the state of the
// nodes, unless the client is remote and unauthenticated.
func TestRefusedWithReason(t *testing.T) {
	t.Parallel()
	c := pgtest.Start(t, pgcluster.Options{})
	p := startProxy(t, c, func(s *settings) { s.watch.User, s.session.LeaderWait = "nobody", time.Millisecond })
	const why = `role "nobody" does not exist`
	eventually(t, "the watcher to know", func() bool { return strings.Contains(p.board.View().Text(), why) })
	refused := func() *pgconn.PgError {
		t.Helper()
		conn, err := pgx.Connect(t.Context(), p.url(""))
		var told *pgconn.PgError
		if !errors.As(err, &told) {
			t.Fatalf("%v, %v", conn, err)
		}
		if told.Code != "57P03" || !strings.Contains(told.Hint, "lsnproxy status") {
			t.Errorf("%s %s, hint %q", told.Code, told.Message, told.Hint)
		}
		return told
	}
	if told := refused(); !strings.Contains(told.Detail, why) {
		t.Errorf("on the proxy's own host: %q", told.Detail)
	}
	p.server.OverrideClientAddr(&net.TCPAddr{IP: net.IPv4(192, 0, 2, 1)})
	if told := refused(); told.Detail != "" {
		t.Errorf("an unauthenticated remote client got %q", told.Detail)
	}
}
