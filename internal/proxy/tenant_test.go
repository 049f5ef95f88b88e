package proxy

import (
	"io"
	"log/slog"
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/lsnproxy/lsnproxy/failover"
	"github.com/lsnproxy/lsnproxy/internal/config"
	"github.com/lsnproxy/lsnproxy/internal/testkit/proxytest"
	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// TestTenantCannotAffectOwnQueries runs a proxy whose monitoring role has the worst defaults that the
// owner of a database could give it. They are set on the role, so that they do not apply to the
// test's clients. No server may log an error.
func TestTenantCannotAffectOwnQueries(t *testing.T) {
	pgtest.Long(t)
	cluster := pgtest.Start(t, pgcluster.Options{Followers: 1})
	connect := func(address, user, database string) *pgx.Conn {
		conn, err := pgx.Connect(pgtest.Soon(t), "postgres://"+user+"@"+address+"/"+database+"?sslmode=disable&default_query_exec_mode=simple_protocol&client_encoding=UTF8")
		pgtest.Must(t, err)
		t.Cleanup(func() { _ = conn.Close(t.Context()) })
		return conn
	}
	leader := cluster.Leader().Addr()
	admin := connect(leader, "postgres", "postgres")
	proxytest.Exec(t, admin, "CREATE ROLE monitor LOGIN SUPERUSER; CREATE ROLE tenant LOGIN; CREATE SCHEMA tenant AUTHORIZATION tenant")
	proxytest.Exec(t, admin, "CREATE DATABASE shop")
	proxytest.Exec(t, connect(leader, "postgres", "shop"), "CREATE SCHEMA tenant AUTHORIZATION tenant; CREATE TABLE t (a int)")
	for _, database := range []string{"postgres", "shop"} {
		proxytest.Exec(t, connect(leader, "tenant", database), pgtest.PlantShadowsSQL)
	}
	proxytest.Exec(t, admin, "ALTER ROLE monitor SET search_path = tenant, pg_catalog")
	control := connect(leader, "monitor", "shop")
	controls := append(failover.HealthCheckQueries(), activityQuery, serverFactsQuery, "SELECT 1 = 1", "SELECT 'a'::text", "SELECT relname FROM pg_class")
	for _, sql := range controls {
		if _, err := control.Exec(t.Context(), sql); err == nil {
			t.Errorf("the shadows do not affect a plain connection: %s", sql)
		}
	}
	for _, setting := range []string{
		"role = tenant", "statement_timeout = 1", "idle_session_timeout = 1", "idle_in_transaction_session_timeout = 1", "local_preload_libraries = missing",
		"default_transaction_isolation = serializable", "standard_conforming_strings = off", "client_encoding = SJIS", "DateStyle = German", "array_nulls = off",
		"quote_all_identifiers = on", "bytea_output = escape", "row_security = off", "exit_on_error = on",
	} {
		proxytest.Exec(t, admin, "ALTER ROLE monitor SET "+setting)
	}
	follower := connect(cluster.Followers()[0].Addr(), "postgres", "postgres")
	pgtest.Eventually(t, "the follower has the settings", func() (has bool) {
		return follower.QueryRow(t.Context(), "SELECT true FROM pg_db_role_setting WHERE 'exit_on_error=on' = ANY (setconfig)").Scan(&has) == nil
	})
	readLogs := func() (all []string) {
		for _, n := range cluster.Nodes() {
			text, err := os.ReadFile(n.LogFile())
			pgtest.Must(t, err)
			all = append(all, string(text))
		}
		return all
	}
	before := readLogs()
	if !strings.Contains(before[0], "ERROR:  shadow") {
		t.Error("the log lacks the errors of the plain connection")
	}

	c := mustLoad(t, config.Source{Nodes: []string{leader, cluster.Followers()[0].Addr()}, Overrides: []string{
		"listen=127.0.0.1:0", "http=", "monitor.user=monitor", "monitor.timeout=1m", "failover.mode=promote", "cluster.data=" + t.TempDir(),
	}})
	CheckServers(io.Discard, &c)
	_ = CheckLogin(io.Discard, &c, "tenant") // reports that the role has no password
	p, err := startProxy(c, slog.New(slog.NewTextHandler(t.Output(), nil)))
	pgtest.Must(t, err)
	defer p.Close(time.Second)
	client := connect(p.clientListener.Addr().String(), "postgres", "shop")
	pgtest.Eventually(t, "the catalog is loaded", func() bool {
		var node string
		proxytest.Exec(t, client, "TABLE t")
		pgtest.Must(t, client.QueryRow(t.Context(), "SHOW lsnproxy.node").Scan(&node))
		return !strings.Contains(node, "catalog")
	})
	pgtest.Eventually(t, "the WAL is streamed and the history is written", func() (done bool) {
		pgtest.Must(t, admin.QueryRow(t.Context(), `SELECT EXISTS (SELECT FROM pg_stat_replication WHERE application_name = 'lsnproxy-stream')
 AND EXISTS (SELECT FROM pg_class WHERE relname = 'failover_log' AND relowner = 'monitor'::regrole)`).Scan(&done))
		return done
	})
	for _, a := range p.queryActivity() {
		if a.PID == "" {
			t.Errorf("SHOW ACTIVITY: %s", a.State)
		}
	}
	for i, text := range readLogs() {
		if failures := regexp.MustCompile(`(ERROR|FATAL):.*\n.*`).FindAllString(text[len(before[i]):], 5); failures != nil {
			t.Errorf("node %d logged %q", i, failures)
		}
	}
}
