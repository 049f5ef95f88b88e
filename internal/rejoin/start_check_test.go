package rejoin

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/pgcluster"
)

// A follower has received a commit that the new leader lacks, and was shut down before it replayed it.
func TestCheckStart(t *testing.T) {
	t.Parallel()
	u := newUnattended(t, 2, nil)
	old, next, n := u.cluster.Nodes()[0], u.cluster.Nodes()[1], u.cluster.Nodes()[2]
	u.awaitRows(n, old)
	query(t, n, "SELECT pg_wal_replay_pause()")
	u.insert(old, "also shared")
	u.awaitRows(next, old)
	u.promote(next)
	u.insert(old, "alone")
	u.awaitReceipt(n, old)
	must(t, n.Stop(pgcluster.Fast))
	branch := mustValue(lsn.Parse(strings.Fields(query(t, next, "SELECT pg_read_file('pg_wal/00000002.history')"))[1]))

	r := u.newRejoin(n, next)
	r.Source, r.LeaderTimeline = "", 2
	var asked []DivergedCommit
	r.MayDiscard = func(c DivergedCommit) bool { asked = append(asked, c); return false }
	must(t, r.CheckStart(soon(t), 1, branch+1<<30))
	must(t, r.CheckStart(soon(t), 3, branch))
	if len(asked) > 0 || WasRefused(n.DataDir()) {
		t.Fatalf("asked about %+v, which precede the branch point or are on another timeline", asked)
	}
	if err := r.CheckStart(soon(t), 1, branch); !errors.Is(err, ErrRefused) || len(asked) != 1 || asked[0].Branch != branch || !WasRefused(n.DataDir()) {
		t.Fatalf("%v, after asking about %+v", err, asked)
	}

	r.MayDiscard = func(DivergedCommit) bool { return true }
	summary := n.DataDir() + "/pg_wal/summaries/000000010000000000000028FFFFFFFF00000000.summary"
	must(t, errors.Join(os.MkdirAll(filepath.Dir(summary), 0o700), os.WriteFile(summary, nil, 0o600)))
	must(t, r.CheckStart(soon(t), 1, branch))
	if _, err := os.Stat(summary); err == nil {
		t.Error("a summary of the diverged WAL remains")
	}
	if got := keptDirs(n); len(got) != 1 || !strings.Contains(u.log.String(), "commits=1 ") {
		t.Errorf("kept WAL: %q\n%s", got, &u.log)
	}
}

// Its replay has removed the transaction's file, which the new timeline still needs.
func TestFollowerThatHasChangedFilesForLostWALDoesNotStart(t *testing.T) {
	t.Parallel()
	u := newUnattended(t, 2, map[string]string{"max_prepared_transactions": "2", "bgwriter_lru_maxpages": "0"})
	old, next, n := u.cluster.Nodes()[0], u.cluster.Nodes()[1], u.cluster.Nodes()[2]
	query(t, old, "BEGIN; CREATE TABLE prepared (); PREPARE TRANSACTION 'p'")
	u.insert(old, "also shared")
	u.awaitRows(next, old)
	u.promote(next)
	query(t, old, "COMMIT PREPARED 'p'")
	u.awaitReceipt(n, old)
	must(t, n.Kill())
	branch := mustValue(lsn.Parse(strings.Fields(query(t, next, "SELECT pg_read_file('pg_wal/00000002.history')"))[1]))
	r := u.newRejoin(n, next)
	r.Source, r.LeaderTimeline, r.MayDiscard = "", 2, func(DivergedCommit) bool { return true }
	if err := r.CheckStart(soon(t), 1, branch); !errors.Is(err, errMayHaveChangedFiles) {
		t.Error(err)
	}
}
