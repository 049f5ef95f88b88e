package main

import (
	"os"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/jackc/pgx/v5"

	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

func TestClassify(t *testing.T) {
	for sql, want := range map[string]kind{
		`SELECT "a"."last_update" FROM "a" WHERE b = 'insert into x ('`: kindRead,
		"(SELECT a FROM t) UNION (SELECT b FROM u)":                     kindRead,
		"SELECT 1 FROM t LIMIT 1":                                       kindRead,
		"/* delete from t */ select a from t":                           kindRead,
		"SELECT 1":                                                      kindOther,
		"SELECT set_config('TimeZone', $1, false)":                      kindOther,
		"SELECT pg_catalog.pg_current_wal_insert_lsn()":                 kindOther,
		"ROLLBACK TO SAVEPOINT s":                                       kindOther,
		"SELECT a FROM t FOR UPDATE":                                    kindWrite,
		"select nextval('s')":                                           kindWrite,
		"with j as (update s.jobs as j set a = 1) select a from j":      kindWrite,
		"DELETE FROM t":                                                 kindWrite,
		"BEGIN READ ONLY":                                               kindBegin,
		"commit":                                                        kindCommit,
		"ROLLBACK":                                                      kindRollback,
	} {
		if got := classifyStatement(normalizeSQL(sql)); got != want {
			t.Errorf("%s: kind %d, want %d", sql, got, want)
		}
	}
}

func TestCountLeaderReads(t *testing.T) {
	var counts readCounts
	counts.addLeader(parseServerLog(`100.000 1 LOG:  statement: BEGIN; SELECT a FROM before
100.001 1 LOG:  execute lsnproxy:3: INSERT INTO "Posts" ("a") VALUES ($1)
100.002 1 LOG:  statement: SELECT a FROM after
100.003 2 LOG:  statement: SELECT uncommitted FROM "Posts"
100.100 1 LOG:  statement: COMMIT
100.120 2 LOG:  statement: SELECT recent FROM "Posts"
100.121 1 LOG:  statement: SELECT a FROM quiet
100.200 2 LOG:  statement: SELECT old FROM "Posts"
100.300 1 LOG:  statement: BEGIN; DELETE FROM aborted; ROLLBACK
100.301 1 LOG:  statement: update item set a=1
100.302 2 LOG:  statement: SELECT a FROM aborted; SELECT a FROM item WHERE id = 7
`), 20*time.Millisecond)
	want := readCounts{
		afterWrite:      1,
		recentlyWritten: map[string]int{`SELECT recent FROM "Posts"`: 1, "SELECT a FROM item WHERE id = ?": 1},
		unexplained: map[string]int{
			"SELECT a FROM before": 1, `SELECT uncommitted FROM "Posts"`: 1, "SELECT a FROM quiet": 1,
			`SELECT old FROM "Posts"`: 1, "SELECT a FROM aborted": 1,
		},
	}
	if diff := cmp.Diff(want, counts, cmp.AllowUnexported(readCounts{})); diff != "" {
		t.Error(diff)
	}
}

// TestParseServerLog reads the log of a real server.
func TestParseServerLog(t *testing.T) {
	leader := pgtest.Start(t, pgcluster.Options{Settings: map[string]string{"log_line_prefix": logLinePrefix, "lc_messages": "C"}}).Leader()
	conn, err := pgx.Connect(t.Context(), leader.URL("postgres"))
	pgtest.Must(t, err)
	defer conn.Close(t.Context())
	_, err = conn.Exec(t.Context(), "SET log_statement = 'all'")
	pgtest.Must(t, err)
	_, err = conn.Exec(t.Context(), "BEGIN; SELECT 'a;\nb' -- c\nFROM pg_am")
	pgtest.Must(t, err)
	_, err = conn.Exec(t.Context(), "SELECT $1::int + 1", 1)
	pgtest.Must(t, err)
	log, err := os.ReadFile(leader.LogFile())
	pgtest.Must(t, err)
	var texts []string
	for _, s := range parseServerLog(string(log)) {
		texts = append(texts, s.text)
		if time.Since(s.at).Abs() > time.Minute {
			t.Errorf("%s ran at %v", s.text, s.at)
		}
	}
	if diff := cmp.Diff([]string{"BEGIN", "SELECT ? FROM pg_am", "SELECT ?::int + ?"}, texts); diff != "" {
		t.Error(diff)
	}
}
