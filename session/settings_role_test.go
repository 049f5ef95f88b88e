package session_test

import "testing"

// TestLeavingDefaultRole runs SET ROLE NONE where the login has a default role. The client must keep that setting, and
// another client of the connection must not get it.
func TestLeavingDefaultRole(t *testing.T) {
	t.Parallel()
	c, p := startWithSchema(t, 1, `create role limited; create role by_role superuser login; create role by_option superuser login;
		alter role by_role set role limited`, withOneConnection)
	const show = "select current_user || ' ' || current_setting('role') from txid_current()" // on the leader's only connection
	for _, params := range []map[string]string{{"user": "by_role"}, {"user": "by_option", "options": "-c role=limited"}} {
		for _, statements := range [][]string{
			{"set role none"},
			{"select set_config('role', 'none', false)"},
			{"begin read only", "set role none", "commit"},
			{"set role none", "reset role"},
			{"begin", "set role none", "rollback"},
			{"set session authorization by_role"},
			{"do $$ begin execute 'set ro' || 'le none'; end $$"},
		} {
			r, other := p.dialRaw(t, params), p.dialRaw(t, params)
			control := dialRaw(t, c.Leader().Addr(), params)
			r.mustRun(statements...)
			control.mustRun(statements...)
			for range 2 {
				if got := other.firstRow(show); got != "limited limited" {
					t.Errorf("%v: after %q, another client has %q", params, statements, got)
				}
				if got, want := r.firstRow(show), control.firstRow(show); got != want {
					t.Errorf("%v: after %q, the client has %q, want %q", params, statements, got, want)
				}
			}
			_, _, _ = r.conn.Close(), other.conn.Close(), control.conn.Close()
		}
	}
}
