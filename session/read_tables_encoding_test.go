package session_test

import (
	"strings"
	"testing"
	"time"

	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// TestNameInOtherEncoding reads a table whose name in LATIN1 has the bytes of another table's name in UTF-8.
func TestNameInOtherEncoding(t *testing.T) {
	t.Parallel()
	c, p := startWithSchema(t, 1, `CREATE TABLE "Ã©" AS SELECT 1 AS i; CREATE TABLE "é" AS SELECT 1 AS i`, useDefaultWait)
	const read = `SELECT count(*) FROM "é"`
	latin, utf := p.dialRaw(t, map[string]string{"client_encoding": "LATIN1"}), p.dialRaw(t, map[string]string{"client_encoding": "UTF8"})
	latin.sendBatch(parse("s", read))
	pgtest.Must(t, c.Followers()[0].SetApplyDelay(t.Context(), time.Hour))
	utf.mustRun(`INSERT INTO "Ã©" VALUES (2)`)
	utf.expectValueOnNode(true, read, "1") // the control: the follower may serve the other table
	latin.expectValueOnNode(true, "SELECT length('\xe9')", "1")
	for range 4 { // a statement takes the shortcut once it is cached
		latin.expectRow(read, "2")
		latin.expect(messageTurn(bind("", "s"), execute("", 0), sync), "BindComplete", "DataRow 2", "CommandComplete SELECT 1", "ReadyForQuery I")
	}
}

// TestStateFromNameInOtherEncoding checks that a function or view pins the session although the proxy
// cannot compare its name with the catalog's.
func TestStateFromNameInOtherEncoding(t *testing.T) {
	t.Parallel()
	_, p := startWithSchema(t, 1, `CREATE FUNCTION 種() RETURNS void LANGUAGE sql AS 'SELECT setseed(0.5)'; CREATE VIEW 表 AS SELECT 種() IS NULL;
		CREATE FUNCTION sesión() RETURNS int LANGUAGE sql AS 'SELECT pg_backend_pid()'; CREATE FUNCTION año() RETURNS int LANGUAGE sql AS 'SELECT 1';
		CREATE TABLE años (); CREATE TABLE sesión ();
		CREATE FUNCTION `+strings.Repeat("é", 32)+`_cut() RETURNS void LANGUAGE sql AS 'SELECT setseed(0.5)'`, nil)
	for _, c := range []struct{ encoding, sql, pinned string }{
		{"SJIS", "SELECT \x8e\xed()", "setting"},
		{"SJIS", "SELECT * FROM \x95\x5c", "setting"},
		{"EUC_JP", "SELECT \xbc\xef()", "setting"},
		{"LATIN1", "SELECT sesi\xf3n()", "process id"},
		{"LATIN1", "SELECT a\xf1o() FROM a\xf1os, sesi\xf3n", ""},
		{"SJIS", "DO $$BEGIN PERFORM \x8e\xed(); END$$", "setting"},
		{"LATIN1", "SELECT " + strings.Repeat("\xe9", 32) + "_cut()", "setting, process id"}, // truncated, so it may be any function
		{"SJIS", "SELECT length('\x8e\xed') AS \x8e\xed", ""},
	} {
		r := p.dialRaw(t, map[string]string{"client_encoding": c.encoding})
		if r.mustRun(c.sql); r.showVariable("pinned") != c.pinned {
			t.Errorf("%s %q: pinned by %q, want %q", c.encoding, c.sql, r.showVariable("pinned"), c.pinned)
		}
	}
}
