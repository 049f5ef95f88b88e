//go:build torture

package wal

import (
	"flag"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"testing"

	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

var (
	regressSuite  = flag.String("regress.suite", "", "directory with PostgreSQL's regression suite, readable by the server")
	regressDriver = flag.String("regress.driver", "", "path of pg_regress")
	regressPsql   = flag.String("regress.bindir", "", "directory of psql")
	regressLevel  = flag.String("regress.wal-level", "replica", "wal_level; logical also turns wal_compression on")
)

// TestRegressionSuite compares the decoder with pg_waldump over the WAL of
// PostgreSQL's regression suite. scripts/regress.sh --wal runs it.
func TestRegressionSuite(t *testing.T) {
	if *regressSuite == "" {
		t.Skip("run scripts/regress.sh --wal")
	}
	settings := map[string]string{
		"autovacuum": "on", "wal_level": *regressLevel, "allow_in_place_tablespaces": "on",
		"statement_timeout": "30s", // a query can get a very slow plan on another version
	}
	if *regressLevel == "logical" {
		settings["wal_compression"] = "on"
	}
	s := startServer(t, settings)
	s.exec("SET statement_timeout = 0")
	c := s.currentConfig()
	host, port, err := net.SplitHostPort(s.node.Addr())
	pgtest.Must(t, err)
	output := filepath.Join(filepath.Dir(s.node.DataDir()), "regress")
	// The suite may belong to another major version, so some of its tests may fail.
	out, _ := s.node.Command(*regressDriver, "--bindir="+*regressPsql, "--host="+host, "--port="+port, "--user=postgres",
		"--inputdir="+*regressSuite, "--dlpath="+*regressSuite, "--outputdir="+output, "--no-locale", "--max-connections=4",
		"--schedule="+filepath.Join(*regressSuite, "parallel_schedule")).CombinedOutput()
	results, _ := os.ReadDir(filepath.Join(output, "results"))
	if len(results) < 200 {
		t.Fatalf("only %d tests of the suite ran:\n%s", len(results), out)
	}
	t.Logf("pg_regress: %s", regexp.MustCompile(`All \d+ tests passed|\d+ of \d+ tests failed`).Find(out))
	s.compareWithDump(c)
}
