package session_test

import (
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
