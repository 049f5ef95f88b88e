package route

import (
	"bytes"
	"encoding/hex"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"
)

func TestMaskedClasses(t *testing.T) {
	c := scriptCatalog(t)
	// In SJIS, the second bytes of these characters are a backslash and a brace.
	const a, b = "\x95\x5c", "\x96\x7b"
	for sql, want := range map[string]Class{
		"SELECT E'" + a + "', 1 AS " + b + " FROM t": {Kind: Read},
		"SELECT '\xb1', E'" + a + "'; LISTEN a --'":  {Pin: PinListen},
		"WITH " + a + " AS (SELECT 1) TABLE " + b:    {},
		"SELECT $$" + a + "$$, '$" + a + "$'":        {Kind: Read},
		"EXECUTE " + a:                               {Prepared: PreparedAny},
		"SAVEPOINT " + a:                             {},
		"SAVEPOINT a":                                {Savepoint: SavepointDefine},
	} {
		masked, ok := EncodingOf("SJIS").Mask([]byte(sql))
		got := Classify(masked, true, c)
		if !ok || got.Kind != want.Kind || got.Pin != want.Pin || got.Prepared != want.Prepared || got.Savepoint != want.Savepoint {
			t.Errorf("%q: %v, %+v", sql, ok, got)
		}
	}
	for _, sql := range []string{"SELECT $" + a + "$ $" + b + "$ $" + a + "$", "SELECT '\x95'", "SELECT \x95"} {
		if _, ok := EncodingOf("SJIS").Mask([]byte(sql)); ok {
			t.Errorf("%q is masked", sql)
		}
	}
}

// testEncodings lets the server convert every pair of bytes, and checks that Mask keeps exactly the
// ASCII characters of the result.
func testEncodings(t *testing.T, conn *pgconn.PgConn) {
	mustQuery(t, conn, `CREATE FUNCTION pg_temp.try(b bytea, encoding name) RETURNS bytea LANGUAGE plpgsql AS
		'BEGIN RETURN convert(b, encoding, ''UTF8''); EXCEPTION WHEN OTHERS THEN RETURN NULL; END'`)
	defer mustQuery(t, conn, "DISCARD TEMP")
	ascii := func(text []byte) []byte {
		return bytes.Map(func(r rune) rune {
			if r >= 0x80 {
				return -1
			}
			return r
		}, text)
	}
	for _, name := range []string{"SJIS", "SHIFT_JIS_2004", "BIG5", "GBK", "UHC", "GB18030", "JOHAB"} {
		masks := 0
		for _, row := range mustQuery(t, conn, `SELECT * FROM (SELECT encode(b, 'hex'), encode(pg_temp.try(b, '`+name+`'), 'hex') AS utf8
			FROM (SELECT decode(to_hex(i * 256 + j), 'hex') FROM generate_series(128, 255) i, unnest('{39, 48, 92, 95, 123, 161, 176}'::int[]) j
			UNION ALL SELECT '\x81308130') s(b)) s WHERE utf8 IS NOT NULL`) {
			text, _ := hex.DecodeString(row[0])
			converted, _ := hex.DecodeString(row[1])
			if masked, ok := EncodingOf(name).Mask(text); ok {
				if masks++; !bytes.Equal(ascii(masked), ascii(converted)) {
					t.Errorf("%s: %x is masked as %x, and converted to %x", name, text, masked, converted)
				}
			}
		}
		if masks < 50 {
			t.Errorf("%s: only %d texts were masked", name, masks)
		}
	}
}

func FuzzMask(f *testing.F) {
	f.Add([]byte("SELECT E'\x95\x5c', $\xb1$"), uint8(1))
	f.Fuzz(func(t *testing.T, sql []byte, n uint8) {
		e := Encoding(n) % (encodingDoubleByte + 1)
		masked, ok := e.Mask(sql)
		if again, _ := e.Mask(masked); len(masked) != len(sql) || ok && !bytes.Equal(again, masked) {
			t.Errorf("%q is masked as %q, and then as %q", sql, masked, again)
		}
	})
}
