package lsnproxy_test

import (
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"maps"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
)

// plainOpener matches the functions that open a server connection with the defaults of its role and
// database.
var plainOpener = regexp.MustCompile(`^(servers\.Open|backend\.(Open|Ask|Dial)|(v5|pgconn)\.(Connect.*|Construct)|pgxpool\..*|sql\.Open.*)$`)

// plainOpenerUses lists the files of the proxy that may use such a function.
var plainOpenerUses = map[string]string{
	"internal/servers/internal.go":  "v5.ConnectConfig", // adds the fixed settings
	"backend/dial.go":               "servers.Open",     // implements backend.Dial
	"backend/query.go":              "servers.Open",     // implements backend.Open and backend.Ask
	"pool/monitor.go":               "backend.Dial",     // the clients' connections
	"internal/login/trial.go":       "backend.Dial",     // must log in exactly as the client does
	"internal/proxy/check_login.go": "backend.Dial",     // likewise
}

// TestInternalConnectionsHaveFixedSettings checks that the proxy opens the connections for its own
// queries only through servers.OpenInternal and servers.ConnectInternal.
func TestInternalConnectionsHaveFixedSettings(t *testing.T) {
	notTheProxy := strings.Fields("bench compat examples pgcluster tools route/oracle internal/demo internal/partitions internal/testkit")
	found := make(map[string]string)
	err := filepath.WalkDir(".", func(name string, entry fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case entry.IsDir() && (slices.Contains(notTheProxy, name) || entry.Name() == "testdata" || name == "bin" || name != "." && name[0] == '.'):
			return filepath.SkipDir
		case !strings.HasSuffix(name, ".go") || strings.HasSuffix(name, "_test.go"):
			return nil
		}
		file, err := parser.ParseFile(token.NewFileSet(), name, nil, parser.SkipObjectResolution)
		if err == nil {
			if used := plainOpenersIn(file); used != "" {
				found[name] = used
			}
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	if !maps.Equal(found, plainOpenerUses) {
		t.Errorf("connections without the fixed settings are opened in\n%v\nwant\n%v\nUse backend.OpenInternal, or its like in package servers.", found, plainOpenerUses)
	}
}

// plainOpenersIn returns the functions matching plainOpener that a file refers to. Each is qualified
// by the last element of its import path.
func plainOpenersIn(file *ast.File) string {
	packages := map[string]string{"pgx": "v5"}
	for _, spec := range file.Imports {
		if imported, _ := strconv.Unquote(spec.Path.Value); spec.Name != nil {
			packages[spec.Name.Name] = path.Base(imported)
		} else {
			packages[path.Base(imported)] = path.Base(imported)
		}
	}
	var used []string
	ast.Inspect(file, func(n ast.Node) bool {
		if selector, ok := n.(*ast.SelectorExpr); ok {
			if x, ok := selector.X.(*ast.Ident); ok && selector.Sel.Name != "ConnectError" {
				if name := packages[x.Name] + "." + selector.Sel.Name; plainOpener.MatchString(name) && !slices.Contains(used, name) {
					used = append(used, name)
				}
			}
		}
		return true
	})
	return strings.Join(used, " ")
}
