package rejoin

import (
	"errors"
	"math"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

const hasOtherOutcome = "may have another outcome"

func TestRejoinKeepsNoHintOfALostOutcome(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	const change = "BEGIN; DELETE FROM items; "
	for name, c := range map[string]struct{ before, lost, how string }{
		"a start as a primary":   {change, "COMMIT", hasOtherOutcome},
		"an old transaction":     {change, "COMMIT", hasOtherOutcome},
		"a prepared transaction": {change + "PREPARE TRANSACTION 'p'", "COMMIT PREPARED 'p'", hasOtherOutcome},
		"a new transaction":      {"SELECT 1", change + "COMMIT", `how="pg_rewind`},
	} {
		t.Run(name, func(t *testing.T) {
			u := newUnattended(t, 2, map[string]string{"max_prepared_transactions": "1", "autovacuum": "off"})
			old, leader, n := u.cluster.Nodes()[0], u.cluster.Nodes()[1], u.cluster.Nodes()[2]
			query(t, old, "CREATE TABLE items AS SELECT 1 AS n")
			query(t, old, "CREATE TABLE scratch ()")
			session := mustValue(pgx.Connect(soon(t), old.URL("postgres")))
			defer func() { _ = session.Close(soon(t)) }()
			mustValue(session.Exec(soon(t), c.before))
			query(t, old, "CHECKPOINT")
			u.insert(old, "after the checkpoint")
			u.awaitRows(leader, old)
			u.promote(leader)
			if query(t, leader, "SELECT count(*) FROM pg_prepared_xacts") == "1" {
				query(t, leader, "ROLLBACK PREPARED 'p'")
			}
			mustValue(session.Exec(soon(t), c.lost))
			// A hint needs a minimum recovery point after the latest commit, and a commit that drops a table advances it.
			query(t, old, "DROP TABLE scratch; INSERT INTO orders VALUES ('lost')")
			u.awaitRows(n, old)
			query(t, n, "SELECT count(*) FROM items")
			query(t, n, "CHECKPOINT") // writes the page
			if name == "a start as a primary" {
				must(t, errors.Join(n.Stop(pgcluster.Fast), os.Remove(n.DataDir()+"/standby.signal"), n.Start(soon(t))))
			}
			u.rejoin(u.newRejoin(n, leader), n, leader, c.how)
			if got := query(t, n, "SELECT count(*) FROM items"); got != "1" {
				t.Errorf("the follower has %s rows", got)
			}
			u.rejoin(u.newRejoin(old, leader), old, leader, `how="pg_rewind`) // a leader logs its hints
		})
	}
}

// The promoted server takes a transaction for aborted that the leader commits. Its first checkpoint writes that hint.
func TestRejoinKeepsNoHintOfAMistakenPromotion(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	for before, how := range map[string]string{"BEGIN; INSERT INTO items VALUES (1)": hasOtherOutcome, "INSERT INTO items VALUES (1); BEGIN": `how="pg_rewind`} {
		u := newUnattended(t, 1, map[string]string{"autovacuum": "off"})
		leader, n := u.cluster.Nodes()[0], u.cluster.Nodes()[1]
		query(t, leader, "CREATE TABLE items (n int)")
		session := mustValue(pgx.Connect(soon(t), leader.URL("postgres")))
		for statement := range strings.SplitSeq(before, ";") {
			mustValue(session.Exec(soon(t), statement))
		}
		query(t, leader, "CHECKPOINT")
		u.insert(leader, "after the checkpoint")
		u.awaitRows(n, leader)
		query(t, n, "SELECT pg_promote()")
		query(t, n, "SELECT count(*) FROM items")
		query(t, n, "CHECKPOINT")
		mustValue(session.Exec(soon(t), "COMMIT"))
		must(t, session.Close(soon(t)))
		u.rejoin(u.newRejoin(n, leader), n, leader, how)
		if got := query(t, n, "SELECT count(*) FROM items"); got != "1" {
			t.Errorf("the follower has %s rows", got)
		}
	}
}

func TestRejoinKeepsNoHintOfALeaderBeforeItsFirstCheckpoint(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	u := newUnattended(t, 2, map[string]string{"max_prepared_transactions": "1", "autovacuum": "off", "checkpoint_timeout": "1h"})
	first, old, leader := u.cluster.Nodes()[0], u.cluster.Nodes()[1], u.cluster.Nodes()[2]
	query(t, first, "CREATE TABLE dirty AS SELECT generate_series(1, 100000)") // so that the first checkpoint is slow
	query(t, first, "CREATE TABLE items (n int)")
	query(t, first, "BEGIN; INSERT INTO items VALUES (1); PREPARE TRANSACTION 'p'")
	query(t, first, "CHECKPOINT")
	u.insert(first, "after the checkpoint")
	u.awaitRows(old, first)
	u.awaitRows(leader, first)
	must(t, first.Kill())
	query(t, old, "SELECT pg_promote()")
	query(t, leader, "ALTER SYSTEM SET primary_slot_name = ''")
	must(t, leader.Set(soon(t), "primary_conninfo", old.URL("postgres")))
	u.insert(old, "on the second timeline")
	u.awaitRows(leader, old)
	u.promote(leader)
	query(t, leader, "ROLLBACK PREPARED 'p'")
	query(t, old, "COMMIT PREPARED 'p'")
	query(t, old, "SELECT count(*) FROM items")
	query(t, old, "CHECKPOINT")
	u.rejoin(u.newRejoin(old, leader), old, leader, hasOtherOutcome)
	if got := query(t, old, "SELECT count(*) FROM items"); got != "0" {
		t.Errorf("the follower has %s rows", got)
	}
}

// Only a primary heeds the mark on an index entry. In the control, the promoted server deletes nothing.
func TestRejoinKeepsNoDeadIndexEntry(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	const lookUp = "SELECT count(*) FROM jobs WHERE id = 42"
	for lost, how := range map[string]string{"DELETE FROM jobs WHERE id = 42": "may then hide rows", "INSERT INTO orders VALUES ('lost')": `how="pg_rewind`} {
		u := newUnattended(t, 1, map[string]string{"autovacuum": "off", "checkpoint_timeout": "1h", "enable_seqscan": "off", "enable_bitmapscan": "off"})
		leader, n := u.cluster.Nodes()[0], u.cluster.Nodes()[1]
		query(t, leader, "CREATE TABLE dirty AS SELECT generate_series(1, 100000)") // so that the first checkpoint is slow
		query(t, leader, "CREATE TABLE jobs (id int PRIMARY KEY); INSERT INTO jobs VALUES (42)")
		query(t, leader, "CHECKPOINT")
		u.insert(leader, "after the checkpoint")
		u.awaitRows(n, leader)
		for _, sql := range []string{"SELECT pg_promote()", lost, lookUp, "CHECKPOINT"} {
			query(t, n, sql)
		}
		u.rejoin(u.newRejoin(n, leader), n, leader, how)
		query(t, n, "SELECT pg_promote()")
		if got := query(t, n, lookUp); got != "1" {
			t.Errorf("the index finds %s rows", got)
		}
	}
}

// The follower's minimum recovery point stays before the promotion, so it needs no rewind.
func TestFollowerOfAMistakenPromotionIsCopied(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	u := newUnattended(t, 2, map[string]string{"autovacuum": "off", "checkpoint_timeout": "1h"})
	leader, promoted, n := u.cluster.Nodes()[0], u.cluster.Nodes()[1], u.cluster.Nodes()[2]
	query(t, n, "ALTER SYSTEM SET primary_slot_name = ''")
	must(t, n.Set(soon(t), "primary_conninfo", promoted.URL("postgres")))
	query(t, leader, "CREATE TABLE dirty AS SELECT generate_series(1, 100000)") // so that the first checkpoint is slow
	query(t, leader, "CREATE TABLE items (n int); CREATE TABLE scratch ()")
	session := mustValue(pgx.Connect(soon(t), leader.URL("postgres")))
	defer func() { _ = session.Close(soon(t)) }()
	mustValue(session.Exec(soon(t), "BEGIN; INSERT INTO items VALUES (1)"))
	query(t, leader, "CHECKPOINT")
	query(t, leader, "DROP TABLE scratch; INSERT INTO orders VALUES ('after the checkpoint')")
	u.awaitRows(n, leader)
	query(t, promoted, "SELECT pg_promote()")
	end := query(t, promoted, "SELECT pg_logical_emit_message(true, '', '')") // changes no page
	eventually(t, "the follower has replayed the promotion", func() bool { return tryQuery(n, "SELECT pg_last_wal_replay_lsn() >= '"+end+"'") == "t" })
	query(t, n, "SELECT count(*) FROM items")
	must(t, n.Stop(pgcluster.Immediate))
	mustValue(session.Exec(soon(t), "COMMIT"))
	u.rejoin(u.newRejoin(n, leader), n, leader, hasOtherOutcome)
}

func TestLeaderWithoutPageImagesIsCopied(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	u := newUnattended(t, 1, nil)
	old, leader := u.cluster.Nodes()[0], u.cluster.Nodes()[1]
	must(t, errors.Join(old.Set(soon(t), "full_page_writes", "off"), old.Restart(soon(t))))
	query(t, old, "CHECKPOINT")
	must(t, old.Set(soon(t), "full_page_writes", "on"))
	u.insert(old, "shared")
	u.awaitRows(leader, old)
	u.promote(leader)
	u.insert(old, "lost")
	u.rejoin(u.newRejoin(old, leader), old, leader, "full_page_writes has been off")
}

func TestOnlyALostDeletionCanLeaveADeadIndexEntry(t *testing.T) {
	deletion := func(xid uint32) walRecord { return walRecord{resourceManager: 10, kind: 0x10, xid: xid} }
	commit := func(xid uint32) walRecord { return walRecord{resourceManager: 1, xid: xid} }
	settings := walRecord{kind: 0x60}
	for name, test := range map[string]struct {
		shared, diverged []walRecord
		promoted, wrong  bool
	}{
		"a lost deletion":          {nil, []walRecord{deletion(10), commit(10)}, true, true},
		"only its commit is lost":  {[]walRecord{deletion(11)}, []walRecord{commit(10)}, true, true},
		"a shared deletion":        {[]walRecord{deletion(11), commit(11)}, []walRecord{commit(10)}, true, false},
		"a shared subtransaction":  {[]walRecord{deletion(11), commit(10)}, []walRecord{commit(12)}, true, false},
		"no commit":                {nil, []walRecord{deletion(10)}, true, false},
		"no promotion":             {nil, []walRecord{deletion(10), commit(10)}, false, false},
		"full_page_writes changed": {[]walRecord{{kind: 0x80}}, nil, false, true},
		"wal_log_hints came later": {nil, []walRecord{deletion(10), commit(10), settings}, false, true},
	} {
		c := &hintCheck{nextXID: 10, deleters: map[uint32]bool{}, oldestCommit: math.MaxInt32}
		c.branch, c.history, c.commonTimeline = 1, history{{id: 1}}, 1
		c.control.fields = map[string]string{"Data page checksum version": "0"}
		var ownWAL lsn.LSN
		if test.promoted {
			c.control.checkpointTimeline, ownWAL = 1, 1
		}
		for i, r := range slices.Concat(test.shared, test.diverged) {
			if i >= len(test.shared) {
				r.start = 1
			}
			c.visit(r)
		}
		if err := c.problem(ownWAL); (err != nil) != test.wrong {
			t.Errorf("%s: %v", name, err)
		}
	}
}
