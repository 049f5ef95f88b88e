// Package lsnproxy_test checks the repository as a whole: the import rules and the manual.
package lsnproxy_test

import (
	"encoding/json"
	"errors"
	"io"
	"io/fs"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

const module = "github.com/lsnproxy/lsnproxy"

// allowedImports lists what a package's non-test code may import, separated by spaces. packages are
// directories of this module, and modules are keys of modulePaths. The standard library and
// golang.org/x/sys are always allowed.
type allowedImports struct{ packages, modules string }

// importRules encodes the layers in docs/ARCHITECTURE.md. A package may import only lower layers.
// Any package or module that is not listed here is rejected.
var importRules = map[string]allowedImports{
	".":                    {},
	"cmd/lsnproxy":         {"admin failover pgcluster internal/adminclient internal/agent internal/child internal/config internal/demo internal/pgbouncer/convert internal/proxy internal/rejoin", "cobra systemd"},
	"admin":                {"", "prometheus"},
	"session":              {"internal/auth internal/bounded internal/cancel internal/checkout internal/clienterr internal/clientsettings internal/connsetup internal/console internal/cursor internal/definitions internal/exchange internal/frontend internal/greeting internal/handshake internal/held internal/login internal/memory internal/outbound internal/placement internal/prepared internal/querystats internal/readplan internal/relay internal/request internal/reuse internal/sessionstate internal/setting internal/sqltext internal/standbycheck internal/stats internal/token internal/txn internal/txnsetup internal/variable internal/wait internal/walstream backend lagwatch lsn pool reactor route topology wire", ""},
	"failover":             {"election topology lsn internal/agentproto internal/pgops internal/rejoin internal/servers", "pgx"},
	"internal/agent":       {"internal/agentproto internal/pgops internal/pgproc internal/rejoin internal/servers lsn", "pgx"},
	"internal/agentproto":  {"lsn", ""},
	"internal/rejoin":      {"internal/pgops internal/pgproc lsn", "pgx sh"},
	"internal/pgops":       {"lsn internal/servers", "pgx"},
	"internal/pgproc":      {},
	"lagwatch":             {"topology reactor lsn internal/servers", "pgx"},
	"pool":                 {"backend reactor topology", ""},
	"backend":              {"topology reactor wire lsn internal/auth internal/servers internal/virtualnet", "pgx"},
	"internal/servers":     {"lsn reactor internal/auth internal/virtualnet", "pgx"},
	"internal/login":       {"internal/clienterr internal/auth internal/placement pool lagwatch backend topology reactor wire", ""},
	"internal/clienterr":   {"internal/auth pool backend wire", ""},
	"internal/readplan":    {"internal/memory internal/placement route lagwatch topology lsn", ""},
	"internal/txn":         {"internal/placement route lsn wire", ""},
	"internal/exchange":    {"internal/prepared internal/querystats internal/txn backend topology lsn wire", ""},
	"internal/stats":       {"internal/placement internal/querystats route", ""},
	"internal/prepared":    {"internal/sessionstate internal/sqltext internal/variable backend route wire", ""},
	"internal/sqltext":     {"route", ""},
	"internal/memory":      {"topology lsn", ""},
	"route":                {"route/internal/lex internal/placement topology", ""}, // the last two only for deprecated aliases
	"internal/placement":   {"topology lsn", ""},
	"internal/definitions": {"internal/auth internal/freshness internal/walstream internal/memory internal/placement lagwatch route backend topology lsn wire", ""},
	"internal/freshness":   {"internal/wal route lsn", ""},
	"internal/walstream":   {"internal/freshness internal/wal internal/servers lagwatch backend topology reactor lsn wire", "pgx"},
	"internal/querystats":  {"internal/sqltext route", ""},
	"internal/setting":     {"route", ""},
	"internal/variable":    {"internal/placement route lsn wire", ""},
	"route/internal/lex":   {"", ""},
	"topology":             {"lsn", ""},
	"election":             {"lsn", "memberlist raft bbolt protobuf"},
	"lsn":                  {},
	"wire":                 {},
	"reactor":              {"internal/virtualnet", ""},
	"internal/virtualnet":  {},
	"internal/certs":       {"reactor", ""},
	"internal/auth":        {"", "stringprep x/text"},
	"internal/handover":    {},
	"internal/proxyproto":  {},
	"internal/control":     {},
	"internal/panics":      {}, // every package may import it
	"internal/clock":       {}, // every package may import it
	"internal/sqlstate":    {}, // every package may import it
	"internal/pgbouncer":   {},
	"internal/wal":         {"lsn", ""},

	// The parts of a session. None may import session.
	"internal/wait":           {"internal/placement internal/readplan internal/walstream lagwatch reactor topology", ""},
	"internal/frontend":       {"internal/clienterr internal/exchange internal/prepared internal/sqltext internal/stats internal/wait reactor wire", ""},
	"internal/handshake":      {"internal/auth internal/clienterr internal/frontend internal/proxyproto internal/setting internal/stats internal/wait reactor wire", ""},
	"internal/console":        {"internal/clienterr internal/frontend internal/wait reactor wire", ""},
	"internal/clientsettings": {"internal/prepared internal/setting internal/sqltext internal/variable backend route wire", ""},
	"internal/bounded":        {},
	"internal/greeting":       {"internal/bounded internal/clienterr internal/clientsettings internal/exchange internal/login internal/setting internal/sqltext internal/variable backend topology wire", ""},
	"internal/held":           {"internal/definitions internal/sqltext internal/stats backend pool route topology", ""},
	"internal/reuse":          {"internal/clientsettings internal/definitions internal/held internal/setting internal/txn backend route wire", ""},
	"internal/token":          {"internal/clienterr internal/memory internal/placement internal/readplan internal/stats internal/wait lagwatch lsn reactor route topology wire", ""},
	"internal/cancel":         {"internal/servers internal/wait backend route wire", ""},
	"internal/request":        {"internal/cancel internal/clienterr internal/clientsettings internal/definitions internal/exchange internal/frontend internal/held internal/prepared internal/querystats internal/reuse internal/setting internal/sqltext internal/stats internal/txn internal/variable backend route wire", ""},
	"internal/outbound":       {"internal/clientsettings internal/definitions internal/exchange internal/frontend internal/held internal/prepared internal/request internal/reuse internal/setting internal/sqltext internal/txn backend route topology wire", ""},
	"internal/relay":          {"internal/cancel internal/clienterr internal/clientsettings internal/exchange internal/frontend internal/held internal/outbound internal/prepared internal/request internal/sqltext internal/txn internal/wait backend lsn reactor route topology wire", ""},
	"internal/connsetup":      {"internal/clienterr internal/clientsettings internal/exchange internal/prepared internal/relay internal/request internal/setting internal/sqltext route wire", ""},
	"internal/txnsetup":       {"internal/clienterr internal/exchange internal/relay internal/request internal/txn route wire", ""},
	"internal/cursor":         {"internal/exchange internal/prepared internal/relay internal/request internal/sqltext route wire", ""},
	"internal/checkout":       {"internal/auth internal/clienterr internal/clientsettings internal/frontend internal/greeting internal/held internal/login internal/placement internal/reuse internal/wait backend lagwatch pool topology wire", ""},
	"internal/sessionstate":   {"internal/auth internal/memory internal/variable backend topology wire lsn", ""},
	"internal/standbycheck":   {"lsn", ""},

	// The parts of the program. Only internal/config reads YAML and uses Viper.
	"internal/demo":              {"admin backend failover internal/placement pgcluster internal/agent internal/child internal/config internal/ports internal/proxy internal/walstream", ""},
	"internal/proxy":             {"admin session failover election pool lagwatch backend topology reactor wire lsn internal/adminclient internal/agentproto internal/auth internal/certs internal/config internal/control internal/freshness internal/handover internal/servers internal/walstream", "systemd"},
	"internal/adminclient":       {"admin internal/config internal/walstream", ""},
	"internal/pgbouncer/convert": {"internal/auth internal/config internal/pgbouncer", "yaml"},
	"internal/config":            {"admin session failover election internal/placement pool backend reactor internal/auth internal/certs internal/servers", "viper yaml"},
	"internal/child":             {},
	"internal/testkit/proxytest": {"", "pgx"},

	// Support for the demo, the tests and the benchmarks. These packages must not import the
	// proxy's code.
	"internal/ports":               {},
	"pgcluster":                    {"internal/ports", "pgx"},
	"internal/partitions":          {"pgcluster", "pgx"},
	"pgcluster/pgtest":             {"pgcluster", "pgx"},
	"internal/testkit/history":     {"", "pgx porcupine"},
	"internal/testkit/oracle":      {"", "pgx"},
	"internal/testkit/scripted":    {"internal/virtualnet", "pgx"},
	"internal/testkit/equivalence": {"wire internal/testkit/oracle", "pgx"},
	"bench":                        {"pgcluster internal/ports bench/internal/process bench/internal/proxy", "pgx hdrhistogram"},
	"bench/cmd/bench":              {"bench", ""},
	"bench/cmd/crowd":              {"bench", ""},

	"bench/apps":             {"pgcluster internal/ports bench/internal/process bench/internal/proxy", "pgx"},
	"bench/internal/process": {},
	"bench/internal/proxy":   {"pgcluster internal/ports bench/internal/process", "pgx"},
}

// allowedInAllTests lists what any package's tests may import, in addition to the package's own
// direct and indirect dependencies.
var allowedInAllTests = allowedImports{
	"pgcluster pgcluster/pgtest internal/testkit/history internal/testkit/equivalence internal/testkit/proxytest internal/ports",
	"pgx rapid goleak go-cmp go-internal x/sync",
}

// extraTestImports lists, by package, further packages that its tests may import, mostly from
// higher layers. For example, the election simulation drives the failover plan, and the test of the
// metrics page reads the counters that session defines.
var extraTestImports = map[string]string{"election": "failover topology", "internal/agent": "failover election", "session": "internal/certs internal/config", "admin": "session", "internal/pgbouncer/convert": "internal/proxy", "internal/testkit/oracle": "internal/config internal/proxy", "internal/testkit/scripted": "session lagwatch pool backend topology reactor lsn internal/config internal/placement"}

// wireTestOnlyModule may be imported only by the tests of package wire, as a reference
// implementation. It must never parse bytes from a socket (see docs/ARCHITECTURE.md).
const wireTestOnlyModule = "pgproto3/v2"

// modulePaths maps the short module names in the rules to module paths.
var modulePaths = map[string]string{
	"bbolt":        "go.etcd.io/bbolt",
	"cobra":        "github.com/spf13/cobra",
	"go-cmp":       "github.com/google/go-cmp",
	"go-internal":  "github.com/rogpeppe/go-internal",
	"goleak":       "go.uber.org/goleak",
	"hdrhistogram": "github.com/HdrHistogram/hdrhistogram-go",
	"memberlist":   "github.com/hashicorp/memberlist",
	"pgproto3/v2":  "github.com/jackc/pgproto3/v2",
	"pgx":          "github.com/jackc/pgx/v5",
	"prometheus":   "github.com/prometheus/client_golang",
	"raft":         "go.etcd.io/raft/v3",
	"porcupine":    "github.com/anishathalye/porcupine",
	"protobuf":     "google.golang.org/protobuf",
	"sh":           "mvdan.cc/sh/v3",
	"rapid":        "pgregory.net/rapid",
	"stringprep":   "github.com/xdg-go/stringprep",
	"systemd":      "github.com/coreos/go-systemd/v22",
	"viper":        "github.com/spf13/viper",
	"x/sync":       "golang.org/x/sync",
	"x/sys":        "golang.org/x/sys",
	"x/text":       "golang.org/x/text",
	"yaml":         "go.yaml.in/yaml/v3",
}

// isImportAllowed reports whether the package in directory from may import path. test is true for
// an import in a test file.
func isImportAllowed(from, path string, test bool) bool {
	if host, _, _ := strings.Cut(path, "/"); !strings.Contains(host, ".") {
		return true // the standard library
	}
	allowed := importRules[from]
	if to, ok := packageDir(path); ok {
		return containsWord(allowed.packages, to) || to == "internal/clock" || to == "internal/panics" || to == "internal/sqlstate" ||
			test && (to == from || containsWord(allowedInAllTests.packages, to) || dependsOn(from, to) || containsWord(extraTestImports[from], to))
	}
	name := moduleName(path)
	return name == "x/sys" || containsWord(allowed.modules, name) ||
		test && (containsWord(allowedInAllTests.modules, name) || name == wireTestOnlyModule && from == "wire")
}

// dependsOn reports whether importRules lets from import to, directly or indirectly. It assumes
// that the rules have no cycle, as Go requires of imports.
func dependsOn(from, to string) bool {
	for next := range strings.FieldsSeq(importRules[from].packages) {
		if next == to || dependsOn(next, to) {
			return true
		}
	}
	return false
}

func containsWord(words, word string) bool { return slices.Contains(strings.Fields(words), word) }

// packageDir returns the directory of an import path, and whether the path belongs to this module.
func packageDir(path string) (string, bool) {
	if path == module {
		return ".", true
	}
	return strings.CutPrefix(path, module+"/")
}

// moduleName returns the short name of the module that contains path, or "" if it is not in
// modulePaths.
func moduleName(path string) string {
	for name, m := range modulePaths {
		if path == m || strings.HasPrefix(path, m+"/") {
			return name
		}
	}
	return ""
}

// packageInfo is the output of go list for one package.
type packageInfo struct {
	ImportPath   string
	Imports      []string
	TestImports  []string
	XTestImports []string
}

// listPackages returns this module's packages and their non-test dependencies, keyed by import
// path.
func listPackages(t *testing.T) map[string]packageInfo {
	t.Helper()
	openDirectories(t)
	cmd := exec.Command("go", "list", "-deps", "-tags", "torture",
		"-json=ImportPath,Imports,TestImports,XTestImports", "./...")
	var stderr strings.Builder
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("go list: %v\n%s", err, stderr.String())
	}
	all := make(map[string]packageInfo)
	for d := json.NewDecoder(strings.NewReader(string(out))); ; {
		var l packageInfo
		if err := d.Decode(&l); errors.Is(err, io.EOF) {
			return all
		} else if err != nil {
			t.Fatalf("go list: %v", err)
		}
		all[l.ImportPath] = l
	}
}

// openDirectories opens every directory of the repository, so that go test does not reuse a stale
// cached result. The cache tracks only the files and directories that the test itself opens, not
// those that go list reads.
func openDirectories(t *testing.T) {
	t.Helper()
	err := filepath.WalkDir(".", func(path string, d fs.DirEntry, err error) error {
		if err == nil && d.IsDir() && path != "." && strings.HasPrefix(d.Name(), ".") {
			return fs.SkipDir
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
}

func TestImports(t *testing.T) {
	seen := 0
	for path, l := range listPackages(t) {
		from, ok := packageDir(path)
		if !ok {
			continue
		}
		seen++
		if _, ok := importRules[from]; !ok {
			t.Errorf("%s is not in the import table", from)
			continue
		}
		check := func(imports []string, test bool) {
			for _, to := range imports {
				if !isImportAllowed(from, to, test) {
					t.Errorf("%s may not import %s (in a test: %v)", from, to, test)
				}
			}
		}
		check(l.Imports, false)
		check(l.TestImports, true)
		check(l.XTestImports, true)
	}
	if seen < 3 {
		t.Errorf("go list returned only %d of this module's packages", seen)
	}
}

// TestBinary follows the binary's imports through all modules, and checks that it links neither
// package testing nor wireTestOnlyModule.
func TestBinary(t *testing.T) {
	all := listPackages(t)
	importedBy := make(map[string]string) // first importer of each package
	var follow func(path string)
	follow = func(path string) {
		for _, next := range all[path].Imports {
			if _, known := importedBy[next]; !known {
				importedBy[next] = path
				follow(next)
			}
		}
	}
	follow(module + "/cmd/lsnproxy")
	for path, importer := range importedBy {
		if path == "testing" || moduleName(path) == wireTestOnlyModule {
			t.Errorf("the binary links %s, through %s", path, importer)
		}
	}
}

// TestIsImportAllowed checks the rules with made-up imports, to show that TestImports can fail.
func TestIsImportAllowed(t *testing.T) {
	const ours = module + "/"
	for _, c := range []struct {
		from, path string
		test       bool
		ok         bool
	}{
		{"session", ours + "lagwatch", false, true},
		{"topology", ours + "lsn", false, true},
		{"lsn", "strings", false, true},
		{"reactor", "golang.org/x/sys/unix", false, true},
		{"election", "github.com/hashicorp/memberlist", false, true},
		{"internal/config", "github.com/spf13/viper", false, true},
		{"pool", ours + "lsn", true, true}, // through backend

		{"session", ours + "newcomer", false, false},
		{"lsn", ours + "topology", false, false},
		{"lagwatch", ours + "pool", false, false},
		{"route", ours + "lagwatch", true, false},
		{"wire", "github.com/jackc/pgx/v5/pgproto3", false, false},
		{"reactor", "golang.org/x/net/http2", false, false},
		{"failover", "github.com/hashicorp/memberlist", false, false},
		{"failover", "go.etcd.io/raft/v3/raftpb", true, false},
		{"session", "github.com/spf13/viper", false, false},
		{"admin", "go.yaml.in/yaml/v3", false, false},
		{"lagwatch", "github.com/prometheus/client_golang/prometheus", false, false},
		{"internal/testkit/history", ours + "session", false, false},

		{"wire", "github.com/jackc/pgproto3/v2", true, true},
		{"wire", "github.com/jackc/pgproto3/v2", false, false},
		{"backend", "github.com/jackc/pgproto3/v2", true, false},
		{"session", ours + "pgcluster/pgtest", true, true},
		{"session", ours + "pgcluster/pgtest", false, false},
		{"route", "pgregory.net/rapid", true, true},
		{"route", "pgregory.net/rapid", false, false},
	} {
		if got := isImportAllowed(c.from, c.path, c.test); got != c.ok {
			t.Errorf("%s importing %s (in a test: %v): %v, want %v", c.from, c.path, c.test, got, c.ok)
		}
	}
}
