package session

import (
	"bytes"
	"go/ast"
	"go/parser"
	"go/token"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/lsnproxy/lsnproxy/internal/cancel"
	"github.com/lsnproxy/lsnproxy/internal/connsetup"
	"github.com/lsnproxy/lsnproxy/internal/greeting"
	"github.com/lsnproxy/lsnproxy/internal/held"
	"github.com/lsnproxy/lsnproxy/internal/outbound"
	"github.com/lsnproxy/lsnproxy/internal/setting"
	"github.com/lsnproxy/lsnproxy/internal/txnsetup"
	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
	"github.com/lsnproxy/lsnproxy/route"
)

// queriesOnClientConnections returns an example of each query that the proxy runs on a client's
// connection, and so under the client's search_path.
func queriesOnClientConnections() []string {
	names := []string{"app.empty", "app.text", "search_path", "work_mem"}
	values := map[string]string{"app.empty": "", "app.text": "é", "search_path": "tenant, pg_catalog", "work_mem": "1MB"}
	change := setting.DiffAfterReset(values, true)
	return append(change.Commands,
		strings.Replace(change.Reset, "RESET ALL; ", "", 1), // which would remove the shadows from the path
		strings.Replace(greeting.TrialQuery(names, values), "; RESET ALL", "", 1),
		setting.ValuesQuery(append([]string{route.AnySetting}, names...), false, "app.text"), setting.AtDefaultQuery(names),
		setting.SetLocalQuery(" app.text=c3a9 role=6e6f6e65"), string(bytes.TrimRight(txnsetup.WithoutRows([]byte("SELECT 1;\x00"), true), "\x00")),
		held.CheckQuery, connsetup.CountMarkerQuery, connsetup.StatementNamesQuery, connsetup.LoadLibrariesQuery, txnsetup.LockedSequencesQuery,
		txnsetup.OpenCursorsQuery([]string{"c"}), cancel.PrivilegeQuery("tenant"), held.UsableSchemaQuery("11 2200"), outbound.ParseSettingsQuery,
		greeting.ReadOnlySourceQuery, connsetup.MayReadDatabasesQuery, connsetup.DatabasePrivilegeQuery("tenant", true),
		setting.SwapQuery([]setting.Assignment{{Name: "timezone"}, {Name: "role", Value: "postgres", HasValue: true}},
			[]setting.Assignment{{Name: "search_path", Value: "tenant, pg_catalog"}}),
	)
}

// TestInternalQueriesIgnoreShadows runs the queries with a search_path that shadows every function,
// operator, relation and type of pg_catalog. The control is the same query without its schema names.
func TestInternalQueriesIgnoreShadows(t *testing.T) {
	t.Parallel()
	leader := pgtest.Start(t, pgcluster.Options{}).Leader()
	conn, err := pgconn.Connect(t.Context(), leader.URL("postgres"))
	pgtest.Must(t, err)
	defer conn.Close(t.Context())
	run := func(sql string) error {
		_, err := conn.Exec(t.Context(), sql).ReadAll()
		return err
	}
	pgtest.Must(t, run("CREATE ROLE tenant; CREATE SCHEMA tenant; "+pgtest.PlantShadowsSQL))
	operator := regexp.MustCompile(`OPERATOR\(pg_catalog\.(.+?)\)`)
	for _, sql := range queriesOnClientConnections() {
		const path = "ROLLBACK; SET search_path = tenant, pg_catalog"
		pgtest.Must(t, run(path))
		if err := run(sql); err != nil {
			t.Errorf("%s: %v", sql, err)
		}
		pgtest.Must(t, run(path))
		if plain := strings.ReplaceAll(operator.ReplaceAllString(sql, "$1"), "pg_catalog.", ""); plain != sql && run(plain) == nil {
			t.Errorf("control: the shadows do not affect %s", plain)
		}
	}
}

// TestInternalQueriesAreListed checks that queriesOnClientConnections contains each piece of a query
// in the source.
func TestInternalQueriesAreListed(t *testing.T) {
	listed := strings.Join(queriesOnClientConnections(), "\n")
	// These run on the proxy's own connections, or name no object.
	elsewhere := []string{"conn_terminated.go", "conn_home_terminated.go", "../internal/cancel/stand_in.go", "../internal/cursor/restore.go"}
	files, err := filepath.Glob("*.go")
	pgtest.Must(t, err)
	for dir := range strings.FieldsSeq("cancel checkout clientsettings connsetup cursor greeting held outbound relay request reuse setting token txnsetup") {
		more, err := filepath.Glob("../internal/" + dir + "/*.go")
		pgtest.Must(t, err)
		files = append(files, more...)
	}
	pieces := 0
	for _, name := range files {
		if strings.HasSuffix(name, "_test.go") || slices.Contains(elsewhere, name) {
			continue
		}
		file, err := parser.ParseFile(token.NewFileSet(), name, nil, 0)
		pgtest.Must(t, err)
		for node := range ast.Preorder(file) {
			literal, ok := node.(*ast.BasicLit)
			if !ok || literal.Kind != token.STRING {
				continue
			}
			text, _ := strconv.Unquote(literal.Value)
			if !strings.Contains(text, "pg_catalog") && !strings.Contains(text, "SELECT ") {
				continue
			}
			if pieces++; !strings.Contains(listed, strings.Replace(text, "RESET ALL; ", "", 1)) {
				t.Errorf("%s: no listed query contains %q", name, text)
			}
		}
	}
	if pieces < 20 {
		t.Errorf("found only %d pieces of queries", pieces)
	}
}
