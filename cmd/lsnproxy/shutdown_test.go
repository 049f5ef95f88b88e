package main

import (
	"errors"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/lsnproxy/lsnproxy/internal/testkit/proxytest"
	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// TestShutdownWaits checks that SHUTDOWN WAIT_FOR_CLIENTS and WAIT_FOR_SERVERS refuse new clients,
// let running work finish, and then end the process.
func TestShutdownWaits(t *testing.T) {
	t.Parallel()
	cluster := pgtest.Start(t, pgcluster.Options{})
	codeOf := func(c *pgconn.PgConn, sql string) string {
		_, err := c.Exec(t.Context(), sql).ReadAll()
		if told, ok := errors.AsType[*pgconn.PgError](err); ok {
			return told.Code
		}
		pgtest.Must(t, err)
		return ""
	}
	for wait, next := range map[string]string{"WAIT_FOR_CLIENTS": "", "WAIT_FOR_SERVERS": "57P01"} {
		t.Run(wait, func(t *testing.T) {
			t.Parallel()
			p := startLsnproxy(t, "serve", "--listen", "127.0.0.1:0", "--http", "127.0.0.1:0", "--node", cluster.Leader().Addr(),
				"--set", "console.users=postgres", "--set", "console.database=pgbouncer")
			clients := p.awaitLine(`msg=serving .*clients=(\S+)`)[1]
			console := proxytest.DialConsole(t, clients, "postgres")
			url := "postgres://postgres@" + clients + "/postgres?sslmode=disable"
			idle, err := pgconn.Connect(t.Context(), url)
			pgtest.Must(t, err)
			busy, err := pgconn.Connect(t.Context(), url)
			pgtest.Must(t, err)
			for _, step := range []struct {
				on        *pgconn.PgConn
				sql, code string
			}{
				{idle, "select 1", ""},
				{busy, "begin; select 1", ""},
				{console, "SHUTDOWN WAIT_FOR_NOTHING", "42601"},
				{console, "SHUTDOWN " + wait, ""},
				{console, "SHUTDOWN " + wait, "55000"},
				{console, "RESUME", "55000"},
				{idle, "select 1", next},
				{busy, "select 1", ""},
			} {
				if code := codeOf(step.on, step.sql); code != step.code {
					t.Errorf("%s: SQLSTATE %q, not %q", step.sql, code, step.code)
				}
			}
			if _, err := pgconn.Connect(t.Context(), url); err == nil {
				t.Error("a new client was let in")
			}
			pgtest.Must(t, idle.Close(t.Context()))
			if code := codeOf(busy, "commit"); code != "" {
				t.Errorf("the end of a transaction: %s", code)
			}
			pgtest.Must(t, busy.Close(t.Context()))
			p.awaitLine("msg=stopping signal=terminated")
			p.awaitLine("msg=stopped")
		})
	}
}
