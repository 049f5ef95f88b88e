package route

import (
	"bytes"
	"encoding/hex"
	"strings"
	"testing"
	"unicode/utf8"

	"github.com/lsnproxy/lsnproxy/route/internal/lex"
)

// normalizedTexts maps a normalized text to statements that must have it.
var normalizedTexts = map[string][]string{
	"select * from t where a = ?": {
		"SELECT * FROM t WHERE a = 1", "select*from T where a=-1.5e3;", "SELECT * FROM t WHERE a = $1", "SELECT * FROM t WHERE a = TRUE",
		"SELECT * FROM t WHERE a = 'it''s'", `SELECT * FROM t WHERE a = E'it\'s'`, "SELECT * FROM t WHERE a = 'one'\n'two'",
		"SELECT * FROM t WHERE a = $$it's$$", "SELECT * FROM t WHERE a = $x$ $$ $x$", `SELECT * FROM t WHERE a = U&'\0041'`,
		"SELECT * FROM t WHERE a = X'1F'", "SELECT * FROM t WHERE a = b'01'", "SELECT * FROM t WHERE a = 0xFF", "SELECT * FROM t WHERE a = 1_000",
		"SELECT * FROM t WHERE a = .5", "/* id /* 7 */ */ SELECT * FROM t -- secret\nWHERE a = NULL",
	},
	"select a - ?, f(?, ?), b[?] from t where c is not null": {"SELECT a-1, f (1,2), b[3] FROM t WHERE c IS NOT NULL"},
	"select a from t where a in (?)":                         {"SELECT a FROM t WHERE a IN (1)", "SELECT a FROM t WHERE a IN (1, -2, 'x', NULL, $1)"},
	"select (a, b) in ((?, ?::int))":                         {"SELECT (a,b) IN ((1,2::int))", "SELECT (a,b) IN ((1,2::int), (3,4::int))"},
	"select a in (select ?, ?)":                              {"SELECT a IN (SELECT 1, 2)"},
	"select array[[?]]":                                      {"SELECT ARRAY[[1]]", "SELECT ARRAY[[1,2],[3,4]]"},
	"insert into t(a, b) values (?, now()) returning a, a": {
		"INSERT INTO t (a, b) VALUES (1, now()) RETURNING a, a", "INSERT INTO t (a, b) VALUES (1, now()), (NULL, now()), ($1, now()) RETURNING a, a",
	},
	"alter role r password ?":   {"ALTER ROLE r PASSWORD 'secret'", `ALTER ROLE r PASSWORD "secret"`, "ALTER ROLE r PASSWORD secret"},
	"set app.key to ?":          {"SET app.key TO 'secret'", "SET app.key TO secret", `SET app.key TO "secret"`},
	"alter role r set a.b = ?":  {"ALTER ROLE r SET a.b = secret"},
	"update t set a = b":        {"UPDATE t SET a = b"},
	"do ?":                      {"DO $$BEGIN PERFORM 'secret'; END$$"},
	"begin; select ?; commit":   {";BEGIN;;SELECT 1;COMMIT;"},
	"select \"A\uFFFD\uFFFDb\"": {"SELECT \"A\x1b\xffb\""},
}

func TestNormalize(t *testing.T) {
	seen := make(map[Fingerprint]string)
	for want, statements := range normalizedTexts {
		for _, sql := range statements {
			got, fingerprint := Normalize([]byte(sql), true)
			if other, ok := seen[fingerprint]; got != want || ok && other != want || fingerprint == Unparsable {
				t.Errorf("Normalize(%q) = %q, %v; want %q", sql, got, fingerprint, want)
			}
			seen[fingerprint] = want
		}
	}
	if len(seen) != len(normalizedTexts) {
		t.Errorf("%d fingerprints for %d texts", len(seen), len(normalizedTexts))
	}
	for _, sql := range []string{"SELECT 'secret", "SELECT $$secret", "SELECT 1 /* secret", "SELECT 12secret", `SELECT 'a\'secret'`, "SELECT \x00secret"} {
		if got, fingerprint := Normalize([]byte(sql), true); got != "" || fingerprint != Unparsable {
			t.Errorf("Normalize(%q) = %q, %v; want it to be unparsable", sql, got, fingerprint)
		}
	}
	if got, _ := Normalize([]byte(`SELECT 'a\', secret, \''`), false); got != "select ?" {
		t.Errorf("without standard_conforming_strings: %q", got)
	}
	long := "SELECT " + strings.Repeat("a, ", MaxNormalized)
	if text, fingerprint := Normalize([]byte(long+"b"), true); len(text) != MaxNormalized+3 || fingerprint == FingerprintOf([]byte(long+"c"), true) {
		t.Errorf("a long text has %d bytes, or its end does not affect the fingerprint", len(text))
	}
}

// Operators keep fingerprints across upgrades.
func TestFingerprintIsStable(t *testing.T) {
	const want = "02fb7a5a1a5a9a58" // FNV-1a of "select ?"
	got := FingerprintOf([]byte("SELECT 1"), true)
	if parsed, err := ParseFingerprint(strings.ToUpper(want)); got.String() != want || parsed != got || err != nil {
		t.Errorf("fingerprint %v, parsed as %v, %v; want %s", got, parsed, err, want)
	}
	for _, text := range []string{"", "abc", want + "0", "+" + want[1:], Unparsable.String()} {
		if _, err := ParseFingerprint(text); err == nil {
			t.Errorf("ParseFingerprint accepts %q", text)
		}
	}
}

// FuzzNormalize checks that the normalized text does not depend on literals and comments, and that
// the cache, which ignores some literals, returns the right fingerprint.
func FuzzNormalize(f *testing.F) {
	for _, statements := range normalizedTexts {
		for _, sql := range statements {
			f.Add(sql, "secret")
		}
	}
	f.Fuzz(func(t *testing.T, sql, value string) {
		text, fingerprint := Normalize([]byte(sql), true)
		if !utf8.ValidString(text) || FingerprintOf([]byte(sql), true) != fingerprint {
			t.Fatalf("Normalize(%q) = %q, %v", sql, text, fingerprint)
		}
		if fingerprint == Unparsable || strings.Contains(value, "\x00") {
			return
		}
		var changed []byte
		l := lex.Lexer{Src: []byte(sql), Conforming: true}
		for token := l.Next(); token.Kind != lex.TEnd; token = l.Next() {
			part := sql[token.From:token.To]
			switch token.Kind {
			case lex.TString:
				part = "'" + strings.ReplaceAll(value, "'", "''") + "'"
			case lex.TNumber:
				part = "0x0" + hex.EncodeToString([]byte(value))
			}
			changed = append(changed, part+" /* other */ "...)
		}
		if got, gotFingerprint := Normalize(changed, true); got != text || gotFingerprint != fingerprint {
			t.Fatalf("%q gives %q, but %q gives %q", sql, text, changed, got)
		}
		shape, _ := lex.AppendWithoutLiterals(nil, []byte(sql))
		sameShape := bytes.ReplaceAll(bytes.ReplaceAll(shape, []byte("'\x00"), []byte("'x'")), []byte{0}, []byte("7"))
		if again, _ := lex.AppendWithoutLiterals(nil, sameShape); bytes.Equal(again, shape) && FingerprintOf(sameShape, true) != fingerprint {
			t.Fatalf("%q and %q share a cache entry, but not a fingerprint", sql, sameShape)
		}
	})
}
