package session_test

import (
	"context"
	"testing"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/testkit/history"
	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// TestStrongWithOpenTransaction checks that a strong read does not wait for the WAL of an open
// transaction that bypasses the proxy, but sees its commit, even an unflushed one.
func TestStrongWithOpenTransaction(t *testing.T) {
	t.Parallel()
	cluster := pgtest.Start(t, pgcluster.Options{Followers: 1, Settings: map[string]string{"wal_writer_delay": "10s", "autovacuum": "off"}})
	p := startProxy(t, cluster, func(s *settings) { s.setWait(time.Minute) })
	p.awaitFollowers(t, 1)
	writer, reader := connectDirect(t, cluster.Leader()), p.connectWithVars(t, "consistency=strong")
	const read, rounds = "select count(*) from opened", 10
	mustExec(t, reader, "create table opened (i int)")
	mustExec(t, writer, "set synchronous_commit = off")
	awaitFollower(t, reader, read)
	waited := 0
	for i := range rounds {
		mustExec(t, reader, read)
		mustExec(t, writer, "begin", "insert into opened values (1)")
		before := p.server.Stat().Waits
		mustExec(t, reader, read)
		if p.server.Stat().Waits > before {
			waited++
		}
		mustExec(t, writer, "commit")
		if n := queryInt(t, reader, read); int(n) != i+1 || !servedByFollower(t, reader) {
			t.Fatalf("%d rows of %d, by %s", n, i+1, queryString(t, reader, "SHOW lsnproxy.node"))
		}
	}
	if waited > rounds/2 { // servers occasionally flush WAL by themselves
		t.Errorf("%d reads of %d have waited for an open transaction", waited, rounds)
	}
}

// TestStrongWithSpeculativeReads checks that a history through two proxies is linearizable when reads
// are speculative and some speculations fail.
func TestStrongWithSpeculativeReads(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	c := pgtest.Start(t, pgcluster.Options{Followers: 2, ApplyDelay: 10 * time.Millisecond})
	proxies := []*proxy{startProxy(t, c, useLongWait), startProxy(t, c, useLongWait)}
	o := historyOptionsForLevel("strong", proxies)
	o.Addresses, o.ReadersAt, o.Token = o.Addresses[:1], o.Addresses, "" // the second proxy gets no writes
	o.Sessions, o.Readers, o.Pairs, o.Pause = 17, 16, 30, 100*time.Millisecond
	o.Ready = func(ctx context.Context) error {
		for _, p := range proxies {
			p.awaitFollowers(t, 2)
			p.awaitReads(t, "history_shared")
		}
		return c.WaitStreaming(ctx)
	}
	eventuallyWithin(t, 5*time.Minute, "right guesses and wrong ones", func() bool { // on a busy machine a run may have neither
		r, err := history.Run(t.Context(), o)
		pgtest.Must(t, err)
		if len(r.Errors) > 0 || !r.Satisfies(allGuarantees...) {
			t.Fatalf("errors: %v; not kept: %v", r.Errors, r.Violations)
		}
		s := proxies[1].server.Stat()
		return s.Shortcuts > 0 && s.WrongGuesses > 0
	})
}
