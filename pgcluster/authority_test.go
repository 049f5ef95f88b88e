package pgcluster_test

import (
	"errors"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

func TestSecureCluster(t *testing.T) {
	dir := filepath.Join(tempDir(t), "folder with 'quotes'")
	options := pgcluster.Options{Followers: 1, Dir: dir, TLS: true, HBA: []string{pgcluster.DemandSCRAM}}
	c := pgtest.Start(t, options)
	const encrypted = "SELECT bool_and(ssl) FROM pg_stat_ssl JOIN pg_stat_activity USING (pid) WHERE backend_type IN ('client backend', 'walsender')"
	if !queryValue[bool](t, c.Leader(), encrypted) {
		t.Error("somebody is connected without TLS")
	}
	exec(t, c.Leader(), "CREATE ROLE alice LOGIN")

	direct := "@" + c.Leader().Addr() + "/postgres?sslmode="
	for _, as := range []string{"postgres://postgres:wrong" + direct + "disable", "postgres://alice:any" + direct + "require"} {
		var refused *pgconn.PgError
		if _, err := pgconn.Connect(testContext(t), as); !errors.As(err, &refused) || refused.Code != "28P01" {
			t.Errorf("%s: %v", as, err)
		}
	}

	// A client certificate is accepted only if the cluster's CA signed it.
	must(t, c.Leader().WriteFile("pg_hba.conf", []byte("hostssl all alice all cert\n"+pgcluster.DemandSCRAM+"\n")))
	must(t, c.Leader().Reload(testContext(t)))
	otherCA, err := pgcluster.NewAuthority("stranger")
	must(t, err)
	for authority, good := range map[*pgcluster.Authority]bool{c.Authority(): true, otherCA: false} {
		cert, key := pgtest.Certificate(t, authority, "alice")
		conn, err := pgconn.Connect(testContext(t), "postgres://alice"+direct+"verify-full&sslrootcert="+url.PathEscape(c.CAFile())+"&sslcert="+cert+"&sslkey="+key)
		if (err == nil) != good {
			t.Errorf("good: %v, and %v", good, err)
		}
		if err == nil {
			must(t, conn.Close(testContext(t)))
		}
	}

	must(t, c.Leader().Kill())
	must(t, c.Nodes()[1].Promote(testContext(t)))
	must(t, c.Stop())
	if _, err := pgcluster.Start(testContext(t), pgcluster.Options{Followers: 1, Dir: dir}); err == nil || !strings.Contains(err.Error(), "with TLS and with passwords") {
		t.Errorf("started without what its followers need: %v", err)
	}
	again, err := pgcluster.Start(testContext(t), options)
	must(t, err)
	defer again.Stop()
	exec(t, again.Nodes()[1], "ALTER ROLE alice PASSWORD 'secret'")
	if _, err := os.Stat(again.CAFile()); err != nil {
		t.Error(err)
	}
}
