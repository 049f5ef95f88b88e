package session_test

import (
	"slices"
	"strings"
	"testing"
)

// TestProxyErrorUndoesSettings fails a transaction in the proxy. As after an error in the server, the client must be
// told the restored values, and the session must not keep the transaction's.
func TestProxyErrorUndoesSettings(t *testing.T) {
	t.Parallel()
	c, p := startWithSchema(t, 1, "create table t as select 1", withOneConnection)
	reports := func(response []string) []string {
		return sortParameterReports(slices.DeleteFunc(response, func(line string) bool {
			return !strings.HasPrefix(line, "ParameterStatus ") && !strings.HasPrefix(line, "ReadyForQuery ")
		}))
	}
	other := p.dialRaw(t, nil)
	for _, onFollower := range []bool{false, true} {
		for _, sets := range [][]string{
			{"set timezone = 'Asia/Tokyo'", "set datestyle = 'ISO, DMY'"},
			{"set local datestyle = 'ISO, DMY'", "set local standard_conforming_strings = off"},
			{"set timezone = 'Asia/Tokyo'", "savepoint s", "set datestyle = 'ISO, DMY'"},
		} {
			r, control, refused := p.dialRaw(t, nil), dialRaw(t, c.Leader().Addr(), nil), "set lsnproxy.consistency = 'bad'"
			if onFollower {
				startTxnOnFollower(t, p, r, query("declare c cursor for select now()"))
				refused = "select pg_try_advisory_xact_lock(1)"
			} else {
				r.mustRun("begin")
			}
			r.mustRun(sets...)
			control.mustRun(append([]string{"begin"}, sets...)...)
			if got, want := reports(r.exchange(query(refused))), reports(control.exchange(query("select 1/0"))); !slices.Equal(got, want) {
				t.Errorf("%s after %q:\ngot  %q\nwant %q", refused, sets, got, want)
			}
			for _, sql := range []string{"rollback", "set work_mem = '5MB'", `select '01/02/2024'::date, '2024-01-01'::timestamptz, 'a\b' from txid_current()`} {
				if got, want := r.exchange(query(sql)), control.exchange(query(sql)); !slices.Equal(sortParameterReports(got), sortParameterReports(want)) {
					t.Errorf("%s after %s and %q:\ngot  %q\nwant %q", sql, refused, sets, got, want)
				}
				other.mustRun("select txid_current()")
			}
		}
	}
}

// TestMovedTxnLeavesNoCustomSetting defines a custom setting in a transaction that then leaves its follower. Another
// client must not find it defined there.
func TestMovedTxnLeavesNoCustomSetting(t *testing.T) {
	t.Parallel()
	_, p := startWithSchema(t, 1, "create table t as select 1", func(s *settings) { s.pool.Size = 1 })
	other := p.dialRaw(t, nil)
	other.expectRow("select current_setting('app.t', true) is null", "t")
	for _, first := range []turn{query("set local app.t = 'a'"), query("set app.t = 'a'"), setsTenant("")} {
		for _, leaves := range [][]turn{{query("select txid_current()"), query("rollback")}, {query("select 1/0"), query("rollback; select 1")}} {
			r := p.dialRaw(t, nil)
			startTxnOnFollower(t, p, r, first)
			r.runConversation(leaves)
			startTxnOnFollower(t, p, other, query("select now()"))
			other.expectRow("select current_setting('app.t', true) is null", "t")
			other.mustRun("commit")
		}
	}
}
