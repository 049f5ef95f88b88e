package oracle

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	pg "github.com/pganalyze/pg_query_go/v6"

	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/route/internal/lex"
)

// The default seed is fixed, so that a failure is caused by a change of the code. make torture uses
// other seeds.
var (
	seed  = flag.Uint64("seed", 1, "random seed; 0 chooses a new seed for each run")
	count = flag.Int("each", 20_000, "number of statements that each test generates")
)

// statementsPerTest returns the value of -each, or a tenth of it under -short.
func statementsPerTest() int {
	if testing.Short() {
		return *count / 10
	}
	return *count
}

// tally counts the outcomes of the checked texts.
type tally struct {
	mu      sync.Mutex
	texts   int // all checked texts
	valid   int // texts that the parser accepts
	reads   int // texts that the reference classifier calls reads
	missed  map[route.Reason]int
	example map[route.Reason]string
}

func newTally() *tally {
	return &tally{missed: map[route.Reason]int{}, example: map[route.Reason]string{}}
}

// report logs the counts, and fails if Classify recognized less than the fraction floor of the
// reads.
func (y *tally) report(t *testing.T, floor float64) {
	lost := 0
	for reason, n := range y.missed {
		lost += n
		t.Logf("missed %6d: %v, such as %.250q", n, reason, y.example[reason])
	}
	found := 1 - float64(lost)/float64(max(1, y.reads))
	t.Logf("%d texts, %d valid, %d reads, of which %.2f%% found", y.texts, y.valid, y.reads, 100*found)
	if found < floor {
		t.Errorf("%.4f of reads found, want %.4f", found, floor)
	}
}

// checkStatement compares the class of sql with its parse tree, under the catalog of each fixture.
func checkStatement(t testing.TB, y *tally, sql string, fixtures ...*fixture) {
	if len(sql) > maxText || strings.Count(sql, "(")+strings.Count(sql, "[") > 300 || strings.IndexByte(sql, 0) >= 0 {
		return
	}
	tree, err := pg.Parse(sql)
	var f facts
	if err == nil {
		f = factsOf(tree)
	}
	for _, b := range fixtures {
		class := route.Classify([]byte(sql), true, b.catalog)
		y.mu.Lock()
		if y.texts++; err == nil {
			b.compare(t, y, sql, class, tree, f)
		}
		y.mu.Unlock()
	}
}

// compare compares one class with the parse tree of a valid text.
func (b *fixture) compare(t testing.TB, y *tally, sql string, class route.Class, tree *pg.ParseResult, f facts) {
	y.valid++
	if strings.Contains(strings.ToUpper(sql), `U&"`) { // Classify does not decode Unicode escapes in names
		f.name = class.Name
	}
	if strings.Contains(sql, "pg_temp") { // any object in the statement may be temporary
		f.schema = false
	}
	if class.Multi && strings.Contains(strings.ToUpper(sql), "ATOMIC") { // END may be a name in a function's body
		f.multi = true
	}
	if got := classFacts(class, f); got != f && class.Reason != route.ReasonUnreadable && class.Pin != route.PinUnread {
		t.Errorf("%q\nclass %+v\n  got %+v\n want %+v", sql, class, got, f)
	}
	if footprint := class.Footprint; footprint.Known {
		for _, name := range b.relationsOf(tree) {
			if !slices.Contains(footprint.Keys[:footprint.Count], route.RelationKey(name)) {
				t.Errorf("%q\nthe footprint lacks %s", sql, name)
			}
		}
	}
	if f.kind != route.Write {
		return
	}
	why := b.objection(tree)
	switch {
	case why != "" && class.Kind == route.Read:
		t.Errorf("%q\nis a read to Classify; the parse tree %s", sql, why)
	case why == "":
		y.reads++
		if class.Kind != route.Read {
			y.missed[class.Reason]++
			y.example[class.Reason] = sql[max(0, class.At-100):]
		}
	}
}

// classFacts converts a class to facts. Classify may over-report pins and catalog changes, so these
// differ from want only if it under-reports them.
func classFacts(c route.Class, want facts) facts {
	got := facts{
		multi: c.Multi, copyIn: c.CopyIn, chain: c.Chain, kind: c.Kind, reset: c.Reset, name: c.Name,
		pins: (c.Pin != route.PinNone || c.Sets != "") && want.pins, schema: c.Schema && want.schema,
	}
	if c.Reason == route.ReasonSavepoint {
		got.name = ""
	}
	if got.kind == route.Read {
		got.kind = route.Write
	}
	if kept := route.Union(c.Sets, c.Name); want.name != "" && route.Union(kept, want.name) == kept {
		got.name = want.name // Classify may treat a local setting as a session setting
	}
	return got
}

// checkTokens compares the tokens of a text with those of the parser's scanner.
func checkTokens(t testing.TB, sql string) {
	if len(sql) > maxText || strings.IndexByte(sql, 0) >= 0 {
		return
	}
	result, err := pg.Scan(sql)
	if err != nil {
		return
	}
	l := lex.Lexer{Src: []byte(sql), Conforming: true}
	for _, want := range result.Tokens {
		if want.Token == pg.Token_C_COMMENT || want.Token == pg.Token_SQL_COMMENT {
			continue
		}
		got := l.Next()
		if got.Kind == lex.TBad {
			if _, err := pg.Parse(sql); err == nil && !l.Junk {
				t.Errorf("%q: bad at %d", sql, got.From)
			}
			return
		}
		if text := sql[got.From:got.To]; got.From == want.Start && strings.Contains(text, "--") && strings.HasSuffix(text, "'") {
			return // the parser's scanner returns comments as tokens, and so does not continue a string after one
		}
		if got.From != want.Start || got.To != want.End {
			t.Errorf("%q: token %q, want %q (%v)", sql, sql[got.From:got.To], sql[want.Start:want.End], want.Token)
			return
		}
	}
	if end := l.Next(); end.Kind != lex.TEnd {
		t.Errorf("%q: token %q, want the end", sql, sql[end.From:end.To])
	}
}

// TestCorpus checks the statements of the corpus.
func TestCorpus(t *testing.T) {
	all := loadCorpus(t)
	b := newFixture(t, withRelations(catalogRows(t), all))
	y := newTally()
	for _, sql := range all {
		checkStatement(t, y, sql, b)
		checkTokens(t, sql)
	}
	y.report(t, 0.90)
	if y.valid < 1000 {
		t.Errorf("%d valid statements in the corpus, want 1000 or more", y.valid)
	}
}

// TestGenerated checks randomly generated statements in many spellings.
func TestGenerated(t *testing.T) {
	b := newFixture(t, catalogRows(t))
	y := newTally()
	runRandomized(t, func(r *rand.Rand) {
		sql := generate(r)
		checkStatement(t, y, sql, b)
		if r.IntN(4) == 0 {
			checkStatement(t, newTally(), "DECLARE c CURSOR FOR "+sql, b)
			checkTokens(t, sql)
		}
	})
	y.report(t, 0.97)
	if y.valid*2 < y.texts || y.valid < statementsPerTest()/4 {
		t.Errorf("%d of %d texts are valid", y.valid, y.texts)
	}
}

// TestMutated checks corpus statements and generated statements with tokens removed, duplicated,
// swapped and inserted.
func TestMutated(t *testing.T) {
	all := loadCorpus(t)
	all = slices.DeleteFunc(all, func(sql string) bool { return len(sql) > 1000 })
	b := newFixture(t, withRelations(catalogRows(t), all))
	y := newTally()
	runRandomized(t, func(r *rand.Rand) {
		sql := all[r.IntN(len(all))]
		if r.IntN(3) == 0 {
			sql = generate(r)
		}
		for range 1 + r.IntN(3) {
			sql = mutate(r, sql)
		}
		checkStatement(t, y, sql, b)
		if r.IntN(4) == 0 {
			checkTokens(t, sql)
		}
	})
	y.report(t, 0.85)
}

// runRandomized calls f statementsPerTest times, from several goroutines with separate random sources.
func runRandomized(t *testing.T, f func(r *rand.Rand)) {
	start := *seed
	if start == 0 {
		start = uint64(time.Now().UnixNano())
	}
	t.Logf("-seed %d", start)
	const sources = 4
	var workers sync.WaitGroup
	for source := range uint64(sources) {
		workers.Go(func() { // ends after its share of the calls; the test waits for it
			r := rand.New(rand.NewPCG(start, source))
			for range statementsPerTest() / sources {
				if t.Failed() {
					return
				}
				f(r)
			}
		})
	}
	workers.Wait()
}

// mutationTokens lists the tokens that mutations insert.
var mutationTokens = strings.Fields(`SELECT FROM WHERE AS DISTINCT ON IS NOT FOR UPDATE INTO WITH RECURSIVE MATERIALIZED VALUES TABLE
	UNION ALL JOIN LATERAL USING GROUP BY ORDER LIMIT FETCH FIRST ROWS ONLY OVER FILTER WITHIN ROLLUP CUBE SETS
	INSERT DELETE UPDATE MERGE TABLESAMPLE REPEATABLE OPERATOR ORDINALITY AT TIME ZONE CAST COLLATE SHARE KEY NO
	( ) ( ) , , ; . :: * + - = <> || [ ] t s1 ul v_wf wf nextval('s1') wf() lower f x "x" U&"x" 'a' $$a$$ E'\'' 1 $1 NULL
	EXPLAIN ANALYZE COPY TO STDOUT BEGIN COMMIT SET LOCAL TEMP CREATE SHOW --x /*x*/ ON COMMIT DROP`)

// mutate changes one token of a text.
func mutate(r *rand.Rand, sql string) string {
	result, err := pg.Scan(sql)
	if err != nil || len(result.Tokens) == 0 || len(sql) > maxText {
		return sql
	}
	tokens := make([]string, len(result.Tokens))
	for i, token := range result.Tokens {
		tokens[i] = sql[token.Start:token.End]
		if token.Token == pg.Token_SQL_COMMENT {
			tokens[i] += "\n"
		}
	}
	i, j := r.IntN(len(tokens)), r.IntN(len(tokens))
	other := mutationTokens[r.IntN(len(mutationTokens))]
	if strings.HasPrefix(other, "--") {
		other += "\n"
	}
	switch r.IntN(12) {
	case 0:
		tokens = slices.Delete(tokens, i, i+1)
	case 1:
		tokens = slices.Insert(tokens, j, tokens[i])
	case 2:
		tokens[i], tokens[j] = tokens[j], tokens[i]
	case 3:
		tokens[i] = other
	case 4, 5:
		tokens = slices.Insert(tokens, i, other)
	default: // replace the next identifier with another name or call
		for ; i < len(tokens)-1 && result.Tokens[i].Token != pg.Token_IDENT; i++ {
		}
		pool := [][]string{relations, leaderOnlyRelations, functions, unsafeFunctions, columns, labels, {"x", "f(x)", "wf()", "(SELECT 1)", "t.v", "lower(v)"}}
		names := pool[r.IntN(len(pool))]
		tokens[i] = names[r.IntN(len(names))]
	}
	return strings.Join(tokens, " ")
}

// TestRelations checks that Classify finds a relation in any position of a query. It classifies
// each read with several catalogs, each of which restricts one relation to the leader.
func TestRelations(t *testing.T) {
	rows := catalogRows(t)
	plain := newFixture(t, rows)
	var reserving []*fixture
	for _, name := range []string{"t", "t2", "v_ro", "mv", "pg_class", "Mixed Case"} {
		changed := slices.Clone(rows)
		changed = append(changed, []string{"relation", name, "unlogged", "", ""})
		reserving = append(reserving, newFixture(t, changed))
	}
	y := newTally()
	runRandomized(t, func(r *rand.Rand) {
		sql := generate(r)
		if route.Classify([]byte(sql), true, plain.catalog).Kind != route.Read {
			return
		}
		checkStatement(t, y, sql, reserving...)
	})
	fmt.Fprintln(t.Output(), y.texts, "texts")
}
