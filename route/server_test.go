package route

import (
	"bytes"
	"context"
	"encoding/csv"
	"errors"
	"fmt"
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
	"github.com/lsnproxy/lsnproxy/route/internal/lex"
)

// TestServers checks the catalog and the classes against a real leader and follower that have run
// testdata/schema.sql.
func TestServers(t *testing.T) {
	pgtest.Long(t)
	c := pgtest.Start(t, pgcluster.Options{Followers: 1})
	leader, follower := connect(t, c.Leader()), connect(t, c.Followers()[0])
	schema, err := os.ReadFile("testdata/schema.sql")
	if err != nil {
		t.Fatal(err)
	}
	mustQuery(t, leader, "CREATE DATABASE bare")
	bare, err := pgconn.Connect(t.Context(), c.Leader().URL("bare"))
	if err != nil {
		t.Fatal(err)
	}
	defer bare.Close(context.Background())
	mustQuery(t, leader, string(schema)+"CREATE ROLE nobody;")
	if err := c.WaitStreaming(t.Context()); err != nil {
		t.Fatal(err)
	}
	t.Run("Catalog", func(t *testing.T) { testCatalogRows(t, leader, bare) })
	t.Run("Parts", func(t *testing.T) { testParts(t, leader) })
	t.Run("UnnamedCode", func(t *testing.T) { testUnnamedCode(t, c.Leader()) })
	t.Run("Extensions", func(t *testing.T) { testExtensions(t, bare) })
	t.Run("Footprints", func(t *testing.T) { testFootprints(t, leader) })
	t.Run("Unrecognized", func(t *testing.T) { testUnrecognized(t, bare) })
	t.Run("PlannerCode", func(t *testing.T) { testPlannerCode(t, bare) })
	t.Run("PrivateSchemas", func(t *testing.T) { testPrivateSchemas(t, bare) })
	t.Run("Unprintable", func(t *testing.T) { testUnprintable(t, bare) })
	t.Run("Encodings", func(t *testing.T) { testEncodings(t, leader) })
	t.Run("Held", func(t *testing.T) { testLockedRelations(t, leader, connect(t, c.Leader())) })
	t.Run("Timely", func(t *testing.T) { testTimelyLiterals(t, leader) })
	t.Run("Words", func(t *testing.T) { testReservedWords(t, leader) })
	t.Run("Reads", func(t *testing.T) { testReads(t, leader, follower) })
}

func connect(t *testing.T, n *pgcluster.Node) *pgconn.PgConn {
	t.Helper()
	conn, err := pgconn.Connect(t.Context(), n.URL("postgres"))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close(context.Background()) })
	return conn
}

// mustQuery runs sql and returns the rows of all its statements. It fails the test on an error.
func mustQuery(t *testing.T, conn *pgconn.PgConn, sql string) [][]string {
	t.Helper()
	results, err := conn.Exec(t.Context(), sql).ReadAll()
	if err != nil {
		t.Fatal(err)
	}
	return rowsOf(results)
}

func rowsOf(results []*pgconn.Result) [][]string {
	var rows [][]string
	for _, r := range results {
		for _, values := range r.Rows {
			row := make([]string, len(values))
			for i, v := range values {
				row[i] = string(v)
			}
			rows = append(rows, row)
		}
	}
	return rows
}

// testCatalogRows compares the result of CatalogQuery with the stored rows that other tests use
// instead of a server. A minor release may change the built-in objects, so those are compared only
// through the classes of the scripts' statements.
func testCatalogRows(t *testing.T, conn, bare *pgconn.PgConn) {
	start := time.Now()
	rows := sortRows(mustQuery(t, conn, CatalogQuery))
	t.Logf("%d rows in %v", len(rows), time.Since(start))
	mustQuery(t, conn, "SET SESSION AUTHORIZATION nobody")
	if diff := cmp.Diff(rows, sortRows(mustQuery(t, conn, CatalogQuery))); diff != "" {
		t.Errorf("without privileges (-all +nobody):\n%s", diff)
	}
	mustQuery(t, conn, "RESET SESSION AUTHORIZATION")

	builtin := sortRows(mustQuery(t, bare, CatalogQuery))
	made := subtractRows(rows, builtin)
	if *rewrite {
		writeReviewed(t, builtin)
	}
	if majorVersion(conn) != 15 {
		t.Logf("PostgreSQL %d: the files are of 15", majorVersion(conn))
		return
	}
	if *rewrite {
		writeRows(t, builtinFile, builtin)
		writeRows(t, schemaFile, made)
	}
	want, err := readRows(schemaFile)
	if err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff(want, made); diff != "" {
		t.Errorf("%s (-want +got):\n%s", schemaFile, diff)
	}
	c, err := NewCatalog(rows)
	if err != nil {
		t.Fatal(err)
	}
	for _, file := range scriptFiles(t) {
		examples := readScript(t, file)
		stored, conforming := scriptOptions(t, examples)
		if stored == nil {
			continue
		}
		for _, e := range examples {
			if got := formatClass([]byte(e.sql), Classify([]byte(e.sql), conforming, c)); e.sql != "" && got != e.want {
				t.Errorf("%s: with the server's own catalog: %s\n%s", file, e.sql, cmp.Diff(e.want, got))
			}
		}
	}
}

// subtractRows returns the rows of all that are not in others. Both must be sorted.
func subtractRows(all, others [][]string) (rest [][]string) {
	for _, row := range all {
		for len(others) > 0 && slices.Compare(others[0], row) < 0 {
			others = others[1:]
		}
		if len(others) > 0 && slices.Equal(others[0], row) {
			others = others[1:]
			continue
		}
		rest = append(rest, row)
	}
	return rest
}

// testReservedWords compares the lexer's reserved words with the server's. system_user is reserved
// only since PostgreSQL 16, and could name a function before.
func testReservedWords(t *testing.T, conn *pgconn.PgConn) {
	for _, row := range mustQuery(t, conn, "SELECT word, catcode = 'R' FROM pg_get_keywords()") {
		l := lex.Lexer{Src: []byte(row[0])}
		if got := l.Next().Word.Reserved(); got != (row[1] == "t" && row[0] != "system_user") {
			t.Errorf("%s is reserved: %t", row[0], got)
		}
	}
}

func sortRows(rows [][]string) [][]string {
	slices.SortFunc(rows, slices.Compare[[]string])
	return rows
}

func writeRows(t *testing.T, file string, rows [][]string) {
	t.Helper()
	var text bytes.Buffer
	if err := csv.NewWriter(&text).WriteAll(rows); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(file, text.Bytes(), 0o666); err != nil {
		t.Fatal(err)
	}
}

// writeReviewed adds the server's non-volatile built-in functions to reviewed.txt. Review each new
// name: the function must return the same result on every server and leave no session state.
func writeReviewed(t *testing.T, builtin [][]string) {
	t.Helper()
	names := slices.Collect(maps.Keys(reviewedFunctions))
	for _, row := range builtin {
		if row[colKind] == "function" && row[colMark] != "v" {
			names = append(names, row[colName])
		}
	}
	slices.Sort(names)
	text := strings.Join(slices.Compact(names), "\n") + "\n"
	if err := os.WriteFile("reviewed.txt", []byte(text), 0o666); err != nil {
		t.Fatal(err)
	}
}

// nondeterministic matches statements whose result differs between runs, even on one server.
var nondeterministic = regexp.MustCompile(`(?i)explain.*analyze|random|clock_timestamp|now|uuid|current_timestamp|localtime|tablesample`)

// testReads runs every Read of the scripts on both servers, and checks that the follower returns
// the same rows or the same error as the leader.
func testReads(t *testing.T, leader, follower *pgconn.PgConn) {
	reads := 0
	for _, file := range scriptFiles(t) {
		examples := readScript(t, file)
		c, conforming := scriptOptions(t, examples)
		if !conforming && majorVersion(leader) >= 19 {
			continue // PostgreSQL 19 cannot turn standard_conforming_strings off
		}
		for _, conn := range []*pgconn.PgConn{leader, follower} {
			if majorVersion(conn) < 19 {
				mustQuery(t, conn, fmt.Sprintf("SET standard_conforming_strings = %t; SET escape_string_warning = off", conforming))
			}
			mustQuery(t, conn, "SET app.tenant = 'acme'")
		}
		for _, e := range examples {
			if Classify([]byte(e.sql), conforming, c).Kind != Read {
				continue
			}
			reads++
			want, wantCode := tryQuery(t, leader, e.sql)
			got, code := tryQuery(t, follower, e.sql)
			if code != wantCode || (code != "") != strings.Contains(e.comment, "# refused") && majorVersion(leader) == 15 {
				t.Errorf("%s: %s\nleader: %q, follower: %q", file, e.sql, wantCode, code)
			}
			if diff := cmp.Diff(want, got); diff != "" && !nondeterministic.MatchString(e.sql) {
				t.Errorf("%s: %s (-leader +follower)\n%s", file, e.sql, diff)
			}
		}
	}
	if reads < 80 {
		t.Errorf("%d reads in the scripts, want 80 or more", reads)
	}
}

// majorVersion returns the server's major version. The "# refused" comments in the scripts describe
// version 15.
func majorVersion(conn *pgconn.PgConn) (version int) {
	fmt.Sscan(conn.ParameterStatus("server_version"), &version)
	return version
}

// tryQuery runs sql and returns its rows, or the SQLSTATE of its error.
func tryQuery(t *testing.T, conn *pgconn.PgConn, sql string) ([][]string, string) {
	t.Helper()
	results, err := conn.Exec(t.Context(), sql).ReadAll()
	var refused *pgconn.PgError
	switch {
	case errors.As(err, &refused):
		return nil, refused.Code
	case err != nil:
		t.Fatal(err)
	}
	return rowsOf(results), ""
}
