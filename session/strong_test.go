package session_test

import (
	"testing"
	"time"

	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// TestStrongBesideOpenTransaction: what another transaction has written, past the proxy, is not waited for
// at level strong until it is committed. From then on it is, also if nothing was flushed for it.
func TestStrongBesideOpenTransaction(t *testing.T) {
	t.Parallel()
	cluster := pgtest.Start(t, pgcluster.Options{Followers: 1, Settings: map[string]string{"wal_writer_delay": "10s", "autovacuum": "off"}})
	p := startProxy(t, cluster, func(s *settings) { s.session.Policy.Wait = time.Minute })
	p.awaitFollowers(t, 1)
	writer, reader := direct(t, cluster.Leader()), p.at(t, "consistency=strong")
	const read, rounds = "select count(*) from opened", 10
	must(t, reader, "create table opened (i int)")
	must(t, writer, "set synchronous_commit = off")
	awaitFollower(t, reader, read)
	waited := 0
	for i := range rounds {
		must(t, reader, read)
		must(t, writer, "begin", "insert into opened values (1)")
		before := p.server.Stat().Waits
		must(t, reader, read)
		if p.server.Stat().Waits > before {
			waited++
		}
		must(t, writer, "commit")
		if n := count(t, reader, read); int(n) != i+1 || !servedByFollower(t, reader) {
			t.Fatalf("%d rows of %d, by %s", n, i+1, shown(t, reader, "SHOW lsnproxy.node"))
		}
	}
	if waited > rounds/2 { // servers flush something of their own now and then
		t.Errorf("%d reads of %d have waited for an open transaction", waited, rounds)
	}
}
