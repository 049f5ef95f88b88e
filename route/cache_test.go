package route

import (
	"bytes"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/lsnproxy/lsnproxy/route/internal/lex"
)

// replaceLiterals returns a text with the same shape as sql, with the given number and string as
// its literals.
func replaceLiterals(sql []byte, number, text string) []byte {
	shape, _ := lex.AppendWithoutLiterals(nil, sql)
	var other []byte
	for i, c := range shape {
		switch {
		case c != 0:
			other = append(other, c)
		case i > 0 && shape[i-1] == '\'':
			other = append(append(other, text...), '\'')
		default:
			other = append(other, number...)
		}
	}
	return other
}

// FuzzKnown checks that the cached class of a shape equals the class from parsing any text of that
// shape.
func FuzzKnown(f *testing.F) {
	c := scriptCatalog(f)
	for _, sql := range scriptStatements(f) {
		f.Add(sql, uint64(4711), "it $$ /* -- \\")
	}
	for _, sql := range []string{
		`SELECT 1$$ ' 5 $$ ' 6`, `SELECT 'a''1' '' 'b'`, "SELECT 'a'\n'b'", `SELECT E'\'' 1`, `SELECT 1.5e10, 0x1f, 5_0, .5, a1, $1`,
		`SELECT current_setting('work_mem')`, `SELECT "a'1" 1 FROM "b""'2"`, `SELECT 1; SET x = 5; SELECT 'a' FOR UPDATE`,
	} {
		f.Add(sql, uint64(0), "data_directory")
	}
	f.Fuzz(func(t *testing.T, sql string, n uint64, text string) {
		one := []byte(sql)
		if len(one) > maxCachedText || bytes.IndexByte(one, 0) >= 0 {
			return
		}
		other := replaceLiterals(one, strconv.FormatUint(n, 10), strings.NewReplacer("\x00", "", "'", "").Replace(text))
		a, _ := lex.AppendWithoutLiterals(nil, one)
		if b, _ := lex.AppendWithoutLiterals(nil, other); !bytes.Equal(a, b) {
			t.Fatalf("%q has another shape than %q: %q, not %q", other, one, b, a)
		}
		Classify(one, true, c)
		Classify(one, true, c) // a shape is cached on its second use
		want, _ := classifyUncached(other, true, c)
		if got := Classify(other, true, c); got != want {
			t.Errorf("%q after %q:\n%+v, want\n%+v", other, one, got, want)
		}
		_, _, explained := Explained(other, true)
		if c.KnowsMere(other, nil) && (want.Kind != Read || !Mere(nil, &want) || explained || slices.ContainsFunc(Comments(other, true), mentionsProxy)) {
			t.Errorf("%q is cached as a simple read: %+v", other, want)
		}
	})
}

func TestKnowsMere(t *testing.T) {
	c := scriptCatalog(t)
	for sql, want := range map[string]bool{
		"SELECT 1": true, "SELECT now(), 'lsnproxy'": true, "/* a */ VALUES (1)": true,
		"": false, "SELECT 1; SELECT 2": false, "BEGIN READ ONLY": false, "SELECT nextval('s')": false, "SELECT unheard_of()": false,
		"SHOW lsnproxy.node": false, "SELECT current_setting('my.own')": false,
		"/* lsnproxy: consistency=strong */ SELECT 1": false, "EXPLAIN (LsnProxy) SELECT 1": false,
	} {
		c := c.Clone()
		if c.KnowsMere([]byte(sql), nil) {
			t.Errorf("%q is cached before it was classified", sql)
		}
		Classify([]byte(sql), true, c)
		Classify([]byte(sql), true, c)
		if got := c.KnowsMere([]byte(sql), nil); got != want {
			t.Errorf("%q: %t", sql, got)
		}
	}
}
