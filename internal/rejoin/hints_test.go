package rejoin

import (
	"testing"

	"github.com/jackc/pgx/v5"
)

func TestRejoinKeepsNoHintOfALostOutcome(t *testing.T) {
	t.Parallel()
	const change = "BEGIN; DELETE FROM items; "
	for name, c := range map[string]struct{ before, lost, how string }{
		"an old transaction":     {change, "COMMIT", "older than their last common checkpoint"},
		"a prepared transaction": {change + "PREPARE TRANSACTION 'p'", "COMMIT PREPARED 'p'", "older than their last common checkpoint"},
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
			u.rejoin(u.newRejoin(n, leader), n, leader, c.how)
			if got := query(t, n, "SELECT count(*) FROM items"); got != "1" {
				t.Errorf("the follower has %s rows", got)
			}
			u.rejoin(u.newRejoin(old, leader), old, leader, `how="pg_rewind`) // a leader logs its hints
		})
	}
}
