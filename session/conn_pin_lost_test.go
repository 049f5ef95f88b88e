package session_test

import (
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgproto3"
)

// TestPinnedSessionOutlastsSettingsError makes it hard for the proxy to apply a startup value again after RESET ALL.
// The session must keep its advisory lock.
func TestPinnedSessionOutlastsSettingsError(t *testing.T) {
	t.Parallel()
	c, p := startWithSchema(t, 1, `create role limited; create text search configuration words (copy = simple)`, nil)
	leader := dialRaw(t, c.Leader().Addr(), nil)
	const show = "select current_user || ' ' || current_setting('log_statement') || ' ' || current_setting('default_text_search_config')"
	const locks = "select count(*) from pg_locks where locktype = 'advisory'"
	params := map[string]string{"options": "-c log_statement=ddl -c default_text_search_config=public.words"}
	r := p.dialRaw(t, params)
	r.mustRun("select pg_advisory_lock(1)")
	for _, becomes := range []string{"role", "session authorization"} {
		r.mustRun("set "+becomes+" limited", "reset all")
		r.expectRow(show, "limited ddl public.words")
		leader.expectRow(locks, "1")
		r.mustRun("reset " + becomes)
	}

	r.mustRun("reset all")
	leader.mustRun("alter text search configuration words rename to other")
	for _, request := range []turn{query(show), messageTurn(append(extendedMessages(show), sync)...)} {
		if got := strings.Join(r.exchange(request), "; "); !strings.HasPrefix(got, "ErrorResponse 22023") || !strings.HasSuffix(got, "ReadyForQuery I") {
			t.Errorf("without the configuration: %s", got)
		}
	}
	leader.mustRun("alter text search configuration other rename to words")
	r.expectRow(show, "postgres ddl public.words")
	leader.expectRow(locks, "1")
}

// TestStateLostDirectlyAfterResponse closes a server connection after a statement's response, while the proxy fetches the
// commit's LSN. The session must end if the statement has created state, and only then.
func TestStateLostDirectlyAfterResponse(t *testing.T) {
	t.Parallel()
	w := startWithholdingRelay(t, sharedCluster(t).Leader().Addr())
	p := startProxy(t, nil, func(s *settings) { s.addresses = []string{w.addr, sharedCluster(t).Followers()[0].Addr()} })
	p.awaitFollowers(t, 1)
	p.awaitCatalog(t)
	var end []byte
	for _, m := range []pgproto3.BackendMessage{
		&pgproto3.DataRow{Values: [][]byte{[]byte("4711")}}, &pgproto3.CommandComplete{CommandTag: []byte("SELECT 1")}, &pgproto3.ReadyForQuery{TxStatus: 'I'},
	} {
		end, _ = m.Encode(end)
	}
	for call, createsState := range map[string]bool{"txid_current()": false, "pg_advisory_lock_shared(4711)": true} {
		r := p.dialRaw(t, nil)
		w.end.Store(&end)
		go func() { // exits once the response has been cut off
			<-w.held
			w.resume <- false
		}()
		if r.expectRow("select 4711 from "+call, "4711"); createsState {
			r.expectFatal("08006")
		} else {
			r.expectRow("select 1", "1")
		}
	}
}
