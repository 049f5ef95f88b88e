package session_test

import (
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgproto3"
)

// TestEncodingsWithASCIIBytesInCharacters sends characters whose second byte is a backslash.
func TestEncodingsWithASCIIBytesInCharacters(t *testing.T) {
	t.Parallel()
	c := sharedCluster(t)
	p := startProxy(t, c, nil)
	p.awaitFollowers(t, 2)
	p.awaitCatalog(t)
	for encoding, char := range map[string]string{
		"SJIS": "\x95\x5c", "GBK": "\x95\x5c", "GB18030": "\x81\x30\x81\x30\x95\x5c", "BIG5": "\xb3\x5c", "UHC": "\x81\x41", "JOHAB": "\x88\xa1",
	} {
		params := map[string]string{"client_encoding": encoding}
		r, direct := p.dialRaw(t, params), dialRaw(t, c.Leader().Addr(), params)
		read := "SELECT E'" + char + "' AS " + char
		want := direct.firstRow(read)
		onFollower := func() bool { return strings.Contains(r.firstRow("SHOW lsnproxy.node"), " follower:") }
		eventually(t, encoding+" on a follower", func() bool {
			r.expectRow(read, want)
			return onFollower()
		})
		prepared := func(sql string) bool {
			r.sendBatch(&pgproto3.Parse{Query: sql}, &pgproto3.Bind{}, &pgproto3.Execute{})
			return onFollower()
		}
		eventually(t, encoding+" prepared on a follower", func() bool { return prepared(read) })
		if prepared(read + " /* lsnproxy: consistency=leader */") {
			t.Errorf("%s: the hint is ignored", encoding)
		}
		r.mustRun("BEGIN", "SAVEPOINT "+char, "ROLLBACK TO "+char)
		r.expectRow("SELECT (SELECT now() FROM ("+read+") s) = now()", "t")
		r.mustRun("COMMIT", "PREPARE "+char+" AS SELECT 1", "PREPARE kept AS SELECT 2", "EXECUTE "+char, "DEALLOCATE "+char)
		r.expectRow("EXECUTE kept", "2")
		r.mustRun("DEALLOCATE kept")
		r.expectRow("SHOW lsnproxy.pinned", "")
		r.mustRun(read + "; LISTEN a --'")
		r.expectRow("SHOW lsnproxy.pinned", "listen")
		r.mustRun("UNLISTEN a")
	}
}

// TestUncheckedStatementIsNotListed sends a value in double quotes, which looks like a name, in
// statements that fail before the server has looked that name up.
func TestUncheckedStatementIsNotListed(t *testing.T) {
	t.Parallel()
	p := startProxy(t, sharedCluster(t), nil)
	p.awaitFollowers(t, 2)
	p.awaitCatalog(t)
	r := p.dialRaw(t, nil)
	run := func(sql string) []pgproto3.FrontendMessage {
		return []pgproto3.FrontendMessage{&pgproto3.Parse{Query: sql}, &pgproto3.Bind{}, &pgproto3.Execute{}}
	}
	r.exchange(query(`SELECT 1 / 0; SELECT "secret1"`))
	r.exchange(query(`SELECT 'x'::int, "secret2"`))
	r.sendBatch(append(run("SELECT 1 / 0"), run(`SELECT "secret3"`)...)...)
	for _, begin := range []string{"BEGIN", "BEGIN ISOLATION LEVEL SERIALIZABLE"} {
		r.mustRun(begin)
		r.exchange(query("SELECT 1 / 0"))
		r.exchange(query(`SELECT "secret4"`))
		r.exchange(query(`SELECT 1; SELECT "secret5"`))
		r.sendBatch(run(`SELECT "secret6"`)...)
		r.mustRun("ROLLBACK")
	}
	for _, m := range append(run("SELECT 1 / 0"), &pgproto3.Flush{}) {
		r.Send(m)
	}
	r.flush()
	r.until("ErrorResponse")
	r.sendBatch(run(`SELECT "secret7"`)...)
	r.exchange(query(`SELECT 1 / 0 AS "checked"`))
	r.mustRun("SELECT 1")
	listed := false
	for _, q := range p.server.Queries() {
		if listed = listed || strings.Contains(q.Text, "checked"); strings.Contains(q.Text, "secret") {
			t.Errorf("listed: %s", q.Text)
		}
	}
	if !listed {
		t.Error("a statement that failed while it ran is not listed")
	}
}
