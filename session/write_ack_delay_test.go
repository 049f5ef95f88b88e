package session_test

import (
	"testing"
	"time"

	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// TestCommitAckDelay checks that a commit is acknowledged only after a follower has replayed it while
// another session reads at level service, and without delay otherwise.
func TestCommitAckDelay(t *testing.T) {
	t.Parallel()
	cluster := pgtest.Start(t, pgcluster.Options{Followers: 1, ApplyDelay: 300 * time.Millisecond})
	p := startProxy(t, cluster, func(s *settings) { s.session.Escort = time.Minute })
	p.awaitFollowers(t, 1)
	follower := connectDirect(t, cluster.Followers()[0])
	writer, reader := p.connect(t, ""), p.connectWithVars(t, "consistency=service")
	mustExec(t, writer, "create table escorted (i int)")
	awaitFollower(t, reader, "select count(*) from escorted")

	stop, stopped := make(chan struct{}), make(chan struct{})
	go func() { // ends when stop is closed
		defer close(stopped)
		for {
			select {
			case <-stop:
				return
			default:
				_, _ = reader.Exec(t.Context(), "select count(*) from escorted")
			}
		}
	}()
	rows := 0
	for escorted := false; !escorted; { // on a busy machine the reader may briefly look inactive
		if rows++; rows > 5 {
			t.Error("no commit is on the follower when it is acknowledged")
			break
		}
		mustExec(t, writer, "insert into escorted values (1)")
		escorted = queryInt(t, follower, "select count(*) from escorted") == rows
	}
	close(stop)
	<-stopped
	sleepContext(t.Context(), 200*time.Millisecond) // wait until the reader no longer counts as active

	pgtest.Must(t, cluster.Followers()[0].SetApplyDelay(t.Context(), time.Minute))
	mustExec(t, writer, "insert into escorted values (2)")
	if n := queryInt(t, follower, "select count(*) from escorted"); n != rows {
		t.Errorf("%d rows are on the follower, which applies nothing for a minute", n)
	}
}
