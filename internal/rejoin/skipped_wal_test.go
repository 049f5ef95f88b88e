package rejoin

import (
	"errors"
	"strings"
	"testing"

	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/pgcluster"
)

// The second leader crashes before its first checkpoint, and follows the third from the archive.
func TestFormerLeaderThatSkipsItsOwnWAL(t *testing.T) {
	t.Parallel()
	u := newUnattended(t, 2, map[string]string{"checkpoint_timeout": "1h"})
	first, n, next := u.cluster.Nodes()[0], u.cluster.Nodes()[1], u.cluster.Nodes()[2]
	query(t, first, "CREATE TABLE filler AS SELECT generate_series(1, 20000)") // its pages make the checkpoint slow
	u.insert(first, "early")
	u.awaitRows(n, first)
	must(t, first.Stop(pgcluster.Fast))
	u.promote(n)
	must(t, next.Set(soon(t), "primary_conninfo", n.URL("postgres")))
	u.insert(n, "also shared")
	u.awaitRows(next, n)
	u.promote(next)
	u.insert(n, "lost")
	must(t, n.Kill())

	r := u.newRejoin(n, next)
	r.LedTimeline, r.MayDiscard = 2, func(DivergedCommit) bool { return true }
	lines := strings.Split(strings.TrimSpace(query(t, next, "SELECT pg_read_file('pg_wal/00000003.history')")), "\n")
	if err := r.CheckStart(soon(t), 2, mustValue(lsn.Parse(strings.Fields(lines[len(lines)-1])[1]))); !errors.Is(err, errMaySkipOwnWAL) {
		t.Errorf("before the start: %v", err)
	}
	if mustValue(r.HasSkippedOwnWAL(soon(t))) {
		t.Error("the server has skipped its WAL before its start")
	}

	u.insert(next, "later")
	must(t, n.WriteFile(autoConf, []byte(formatSetting("restore_command", "cp "+next.DataDir()+"/pg_wal/%f %p"))))
	must(t, n.Start(soon(t)))
	eventually(t, "the server follows", func() bool { return strings.Contains(tryQuery(n, listOrders), "later") })
	if !mustValue(r.HasSkippedOwnWAL(soon(t))) {
		t.Error("the skipped WAL is not noticed")
	}
	must(t, r.Run(soon(t)))
	if log := u.log.String(); !strings.Contains(log, errSkippedOwnWAL.Error()) || !strings.Contains(log, "keeping the old data directory") {
		t.Errorf("want a base backup:\n%s", log)
	}
}
