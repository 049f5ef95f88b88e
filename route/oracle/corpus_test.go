package oracle

import (
	"bytes"
	"encoding/csv"
	"encoding/json"
	"flag"
	"hash/fnv"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"

	pg "github.com/pganalyze/pg_query_go/v6"

	"github.com/lsnproxy/lsnproxy/route"
)

var corpusFlag = flag.String("corpus", "", "directory with additional SQL files; see corpus.sh")

// maxText bounds the length of texts for the parser, which overflows its stack on texts that nest a
// few thousand levels deep.
const maxText = 4096

// loadCorpus returns statements that were not generated: from package route's test scripts, the
// parser's own tests, the SQL files that are installed with PostgreSQL, and the directory given by
// -corpus.
func loadCorpus(t testing.TB) []string {
	var all []string
	scripts, err := filepath.Glob("../testdata/*.txt")
	if err != nil || len(scripts) == 0 {
		t.Fatal("no scripts of package route", err)
	}
	for _, file := range scripts {
		for block := range strings.SplitSeq(readFile(t, file), "\n\n") {
			var sql []string
			for line := range strings.SplitSeq(block, "\n") {
				if !strings.HasPrefix(line, "=>") {
					sql = append(sql, line)
				}
			}
			all = append(all, strings.Join(sql, "\n"))
		}
	}
	for _, row := range catalogRows(t) {
		if row[0] == "view" {
			all = append(all, row[4])
		}
	}
	all = append(all, parserExamples(t)...)
	for _, dir := range []string{"/usr/share/postgresql", *corpusFlag} {
		all = append(all, readSQLFiles(t, dir)...)
	}
	return all
}

func readFile(t testing.TB, file string) string {
	content, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	return string(content)
}

var inputPattern = regexp.MustCompile(`"input": ("(?:[^"\\\\]|\\\\.)*")`)

// parserExamples returns the texts that pg_query_go's tests parse.
func parserExamples(t testing.TB) []string {
	dir, err := exec.Command("go", "list", "-m", "-f", "{{.Dir}}", "github.com/pganalyze/pg_query_go/v6").Output()
	if err != nil {
		t.Fatal(err)
	}
	file := filepath.Join(strings.TrimSpace(string(dir)), "testdata", "fingerprint.json")
	var all []string
	for _, match := range inputPattern.FindAllStringSubmatch(readFile(t, file), -1) {
		var sql string
		if err := json.Unmarshal([]byte(match[1]), &sql); err != nil {
			t.Fatal(err)
		}
		all = append(all, sql)
	}
	return all
}

// maxScript is the size limit that excludes the installation scripts of large extensions. PostGIS's
// scripts have millions of statements in total.
const maxScript = 64 << 10

// readSQLFiles returns the statements of all SQL files under dir, or none if dir does not exist.
func readSQLFiles(t testing.TB, dir string) []string {
	if dir == "" {
		return nil
	}
	var all []string
	err := filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		if err != nil || !d.Type().IsRegular() || !strings.HasSuffix(path, ".sql") {
			return nil
		}
		if script := readFile(t, path); len(script) <= maxScript || dir == *corpusFlag {
			all = append(all, splitScript(script)...)
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return all
}

// splitScript splits a psql script into statements. It accumulates lines until one ends with a semicolon
// and the accumulated text parses.
func splitScript(script string) []string {
	var all []string
	var text strings.Builder
	lines := 0
	for line := range strings.Lines(script) {
		if strings.HasPrefix(line, "\\") {
			continue
		}
		text.WriteString(line)
		if lines++; !strings.HasSuffix(strings.TrimSpace(line), ";") {
			continue
		}
		_, err := pg.Parse(text.String())
		open := err != nil && (strings.Contains(err.Error(), "unterminated") || strings.Contains(err.Error(), "end of input"))
		if err == nil {
			all = append(all, text.String())
		}
		if !open || lines > 100 {
			text.Reset()
			lines = 0
		}
	}
	return all
}

// catalogRows returns the stored catalog rows of the database that package route's test scripts
// use.
func catalogRows(t testing.TB) [][]string {
	var all [][]string
	for _, file := range []string{"../testdata/builtin15.csv", "../testdata/schema15.csv"} {
		text, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		rows, err := csv.NewReader(bytes.NewReader(text)).ReadAll()
		if err != nil {
			t.Fatal(err)
		}
		all = append(all, rows...)
	}
	return all
}

// withRelations adds catalog rows for the relations that the texts name. About one in eight is
// unlogged, so that it must be read on the leader.
func withRelations(rows [][]string, texts []string) [][]string {
	var known []string
	for _, row := range rows {
		if row[0] == "relation" {
			known = append(known, row[1])
		}
	}
	slices.Sort(known)
	var names []string
	for _, sql := range texts {
		tree, err := pg.Parse(sql)
		if err != nil {
			continue
		}
		visitNodes(reflect.ValueOf(tree.Stmts), func(n any) {
			if rel, ok := n.(*pg.RangeVar); ok {
				names = append(names, rel.Relname)
			}
		})
	}
	slices.Sort(names)
	for _, name := range slices.Compact(names) {
		if _, found := slices.BinarySearch(known, name); !found {
			h := fnv.New32a()
			h.Write([]byte(name))
			mark := ""
			if h.Sum32()%8 == 0 {
				mark = "unlogged"
			}
			rows = append(rows, []string{"relation", name, mark, "", ""})
		}
	}
	return rows
}

// fixture pairs the reference classifier with a route.Catalog built from the same rows.
type fixture struct {
	*referenceClassifier
	catalog *route.Catalog
}

func newFixture(t testing.TB, rows [][]string) *fixture {
	c, err := route.NewCatalog(rows)
	if err != nil {
		t.Fatal(err)
	}
	return &fixture{referenceClassifier: newReferenceClassifier(rows), catalog: c}
}
