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
	c, p := startWithSchema(t, 1, `CREATE TABLE "Ã©" AS SELECT 1 AS i; CREATE TABLE "é" AS SELECT 1 AS i`, nil)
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
		{"SJIS", "DO $$BEGIN PERFORM FROM \x95\x5c; END$$", "setting"},
		{"SJIS", "DO $$BEGIN PERFORM \x8e\xed(); END$$", "setting"},
		{"LATIN1", "SELECT " + strings.Repeat("\xe9", 32) + "_cut()", "setting, process id"}, // truncated, so it may be any function
		{"SJIS", "SELECT length('\x8e\xed') AS \x8e\xed", ""},
	} {
		r := p.dialRaw(t, map[string]string{"client_encoding": c.encoding})
		r.mustRun(c.sql)
		// A call that may be any function may also run DDL, so it is pinned until the catalog is reloaded.
		eventually(t, "the reload", func() bool { return !strings.Contains(r.showVariable("pinned"), "definitions") })
		if r.showVariable("pinned") != c.pinned {
			t.Errorf("%s %q: pinned by %q, want %q", c.encoding, c.sql, r.showVariable("pinned"), c.pinned)
		}
	}
}

// TestUnrelatedNameDoesNotPin checks that a UTF-8 client of a database in another encoding is pinned only
// by the table that it names.
func TestUnrelatedNameDoesNotPin(t *testing.T) {
	t.Parallel()
	c, p := startWithSchema(t, 1, "CREATE DATABASE japanese TEMPLATE template0 ENCODING 'EUC_JP' LOCALE 'C'", nil)
	params := map[string]string{"database": "japanese", "client_encoding": "UTF8"}
	dialRaw(t, c.Leader().Addr(), params).mustRun("CREATE TABLE 顧客 (i int)", "CREATE TABLE 監査 (i int DEFAULT pg_backend_pid())")
	awaitFollower(t, p.connect(t, "dbname=japanese&client_encoding=UTF8"), "TABLE 顧客")
	for table, want := range map[string]string{"顧客": "", "監査": "process id"} {
		r := p.dialRaw(t, params)
		if r.mustRun("INSERT INTO " + table + " DEFAULT VALUES"); r.showVariable("pinned") != want {
			t.Errorf("%s: pinned by %q, want %q", table, r.showVariable("pinned"), want)
		}
	}
}

// TestStatementKeepsItsSyntax reads through a statement in which a table is inside a string under the later syntax.
func TestStatementKeepsItsSyntax(t *testing.T) {
	t.Parallel()
	_, p := startWithStalledFollower(t, nil)
	r := p.dialRaw(t, nil)
	r.mustRun("SET standard_conforming_strings = off", "SET escape_string_warning = off")
	r.sendBatch(parse("s", `SELECT length('\'') + (SELECT count(*) FROM hot) -- ')`))
	r.mustRun("RESET standard_conforming_strings", "INSERT INTO hot VALUES (1)")
	for range 20 { // the WAL stream must have reported the commit before the read could be stale
		r.expect(messageTurn(bind("", "s"), execute("", 0), sync), "BindComplete", "DataRow 2", "CommandComplete SELECT 1", "ReadyForQuery I")
	}
}

// TestStateBehindOtherSyntax takes a lock in a part of the text that is a string under the other syntax.
func TestStateBehindOtherSyntax(t *testing.T) {
	t.Parallel()
	_, p := startWithSchema(t, 1, "SELECT", nil)
	const off, lock = "SET standard_conforming_strings = off", `SELECT '\'', pg_advisory_lock_shared(1) -- '`
	earlier, pipelined := p.dialRaw(t, nil), p.dialRaw(t, nil)
	earlier.mustRun(off)
	earlier.exchange(messageTurn(parse("s", lock), sync))
	earlier.mustRun("RESET standard_conforming_strings")
	earlier.exchange(messageTurn(bind("", "s"), execute("", 0), sync))
	pipelined.exchange(rawTurn(runExtended(off, lock), wireBytes(sync)))
	for i, r := range []*rawClient{earlier, pipelined} {
		if r.showVariable("pinned") == "" {
			t.Errorf("client %d is not pinned", i)
		}
	}
	harmless := p.dialRaw(t, nil)
	harmless.exchange(rawTurn(runExtended("SET standard_conforming_strings = on", `SELECT '1' ~ '\d', '\'`), wireBytes(sync)))
	if got := harmless.showVariable("pinned"); got != "" {
		t.Errorf("a backslash pins the session: %s", got)
	}
}

// TestNameThatTheServerChanges reads through functions in column notation whose names the server
// truncates or converts, so that the catalog has them in another form.
func TestNameThatTheServerChanges(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	c, p := startWithSchema(t, 1, "CREATE DATABASE japanese TEMPLATE template0 ENCODING 'EUC_JP' LOCALE 'C'", nil)
	for database, name := range map[string]string{"postgres": strings.Repeat("a", 62) + "é", "japanese": strings.Repeat("é", 25)} {
		conn := p.connect(t, "client_encoding=UTF8&default_query_exec_mode=simple_protocol&dbname="+database)
		mustExec(t, conn, "CREATE TABLE outer_table AS SELECT 0 AS i", "CREATE TABLE inner_table AS SELECT 1 AS i",
			"CREATE FUNCTION "+name+"(outer_table) RETURNS int STABLE LANGUAGE sql AS 'SELECT i FROM inner_table'")
		read := "SELECT o." + name + " FROM outer_table o"
		awaitFollower(t, conn, read)
		pgtest.Must(t, c.Followers()[0].PauseReplay(t.Context()))
		mustExec(t, conn, "UPDATE inner_table SET i = 2")
		for range 20 { // the WAL stream must have reported the commit before the read could be stale
			if got := queryInt(t, conn, read); got != 2 {
				t.Fatalf("%s: read %d", database, got)
			}
		}
		pgtest.Must(t, c.Followers()[0].ResumeReplay(t.Context()))
	}
}
