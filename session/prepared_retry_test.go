package session_test

import (
	"bytes"
	"io"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// TestParseOfDiscardedAttempt loses the connection after the server's ParseComplete, so that the proxy
// discards the response and retries. The name must be in use exactly if the client got ParseComplete.
func TestParseOfDiscardedAttempt(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	for name, test := range map[string]struct {
		dropsTable, staysDown bool
		first, again          string
	}{
		"the retry succeeds":         {first: "ParseComplete", again: "ErrorResponse 42P05"},
		"the server fails the retry": {dropsTable: true, first: "ErrorResponse 42P01", again: "ParseComplete"},
		"the proxy fails the retry":  {staysDown: true, first: "ErrorResponse 57P03", again: "ParseComplete"},
	} {
		t.Run(name, func(t *testing.T) {
			c := pgtest.Start(t, pgcluster.Options{})
			direct := connectDirect(t, c.Leader())
			mustExec(t, direct, "create table retried (lost_here int)")
			var armed, down atomic.Bool
			meddle := func(proxy io.Writer, msg []byte) (bool, error) {
				if down.Load() {
					return true, io.ErrClosedPipe
				}
				if msg[0] != 'T' || !bytes.Contains(msg, []byte("lost_here")) || !armed.Swap(false) {
					_, err := proxy.Write(msg)
					return false, err
				}
				down.Store(test.staysDown)
				if test.dropsTable {
					if _, err := direct.Exec(t.Context(), "drop table retried"); err != nil {
						t.Error(err)
					}
				}
				return true, io.ErrClosedPipe
			}
			p := startProxy(t, nil, func(s *settings) {
				s.addresses = []string{pgtest.NewSpoiler(t, c.Leader().Addr(), func([]byte) pgtest.Meddler { return meddle }).Addr()}
				s.session.LeaderWait = 2 * time.Second
			})
			p.awaitFollowers(t, 0)
			r := p.dialRaw(t, nil)
			p.awaitRelationMap(t, "postgres")
			eventually(t, "the catalog, without which nothing is retried", func() bool { return p.server.HasCatalog("postgres") })

			armed.Store(true)
			got := r.sendBatch(&pgproto3.Parse{Name: "s", Query: "select * from retried"}, &pgproto3.Describe{ObjectType: 'S', Name: "s"})
			if armed.Load() || !strings.HasPrefix(got[0], test.first) {
				t.Fatalf("got %q, want %s after a lost connection", got, test.first)
			}
			down.Store(false)
			p.awaitFollowers(t, 0)
			if got := r.sendBatch(&pgproto3.Parse{Name: "s", Query: "select 1"}); !strings.HasPrefix(got[0], test.again) {
				t.Errorf("the next Parse of the name got %q, want %s", got, test.again)
			}
		})
	}
}
