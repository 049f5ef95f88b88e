package proxy

import (
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/lsnproxy/lsnproxy/internal/config"
	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
	"github.com/lsnproxy/lsnproxy/topology"
)

// TestNodesBySRV checks that nodes are added and removed with the targets of an SRV record. A
// failed lookup changes nothing in a running proxy, but prevents a start.
func TestNodesBySRV(t *testing.T) {
	const record = "_postgresql._tcp.example.org"
	dns := useTestDNS(t)
	c := mustLoad(t, config.Source{Nodes: []string{record}, Overrides: []string{"listen=127.0.0.1:0", "http=", "dns.refresh=50ms"}})
	if _, err := startProxy(c, slog.New(slog.DiscardHandler)); err == nil || !strings.Contains(err.Error(), record) {
		t.Fatalf("a record that is not there: %v", err)
	}

	cluster := pgtest.Start(t, pgcluster.Options{Followers: 1})
	leader, follower := cluster.Nodes()[0].Addr(), cluster.Nodes()[1].Addr()
	dns.Serve(record, leader)
	p, err := startProxy(c, slog.New(slog.DiscardHandler))
	pgtest.Must(t, err)
	defer p.Close(0)
	states := func(want ...string) {
		t.Helper()
		pgtest.Eventually(t, strings.Join(want, " "), func() bool {
			return slices.EqualFunc(p.board.View().Nodes, want, func(n topology.Node, s string) bool { return n.State.String() == s })
		})
	}
	states("usable")
	dns.Serve(record, follower, leader)
	states("usable", "usable")
	dns.Serve(record)
	asked := dns.Asked(record)
	pgtest.Eventually(t, "failed lookups are retried", func() bool { return dns.Asked(record) > asked+2 })
	states("usable", "usable")
	dns.Serve(record, leader)
	states("usable", "removed")
}

// TestReloadNodes checks that a server added by a reload serves reads. A removed server gets no new
// work, its open transaction completes, and its connections close. An invalid file changes nothing.
func TestReloadNodes(t *testing.T) {
	t.Parallel()
	cluster := pgtest.Start(t, pgcluster.Options{Followers: 2})
	file := filepath.Join(t.TempDir(), "lsnproxy.yaml")
	writeNodes := func(nodes ...int) {
		t.Helper()
		text := "nodes:\n"
		for _, i := range nodes {
			text += "- " + cluster.Nodes()[i].Addr() + "\n"
		}
		pgtest.Must(t, os.WriteFile(file, []byte(text), 0o600))
	}
	writeNodes(0, 1)
	s, err := config.Source{File: file, Overrides: []string{"listen=127.0.0.1:0", "http="}}.ReadFile()
	pgtest.Must(t, err)
	c := mustLoad(t, s)
	p, err := startProxy(c, config.NewLogger(c.Log, c.Log.Level, io.Discard))
	pgtest.Must(t, err)
	defer p.Close(time.Second)
	p.enableReload(s, new(slog.LevelVar))
	awaitStates := func(want string) {
		t.Helper()
		pgtest.Eventually(t, want, func() bool {
			var states []string
			for _, n := range p.board.View().Nodes {
				states = append(states, n.State.String())
			}
			return strings.Join(states, " ") == want
		})
	}
	awaitStates("usable usable")
	connect := func() *pgx.Conn {
		conn, err := pgx.Connect(t.Context(), fmt.Sprintf("postgres://postgres@%s/postgres?sslmode=disable", p.clientListener.Addr()))
		pgtest.Must(t, err)
		t.Cleanup(func() { conn.Close(t.Context()) })
		return conn
	}
	run := func(conn *pgx.Conn, sql string) (result string) {
		t.Helper()
		answer, err := conn.PgConn().Exec(t.Context(), sql).ReadAll()
		pgtest.Must(t, err)
		if last := answer[len(answer)-1]; len(last.Rows) > 0 {
			result = string(last.Rows[0][0])
		}
		return result
	}
	// servingNode runs a read and returns the index of the server that ran it.
	servingNode := func(conn *pgx.Conn) int {
		t.Helper()
		run(conn, "SELECT count(*) FROM pg_class")
		by := run(conn, "SHOW lsnproxy.node")
		return slices.IndexFunc(cluster.Nodes(), func(n *pgcluster.Node) bool { return strings.HasPrefix(by, n.Addr()) })
	}
	writer, reader := connect(), connect()
	run(writer, "CREATE TABLE t (a int)")
	run(writer, "BEGIN")
	run(writer, "INSERT INTO t VALUES (1)")
	pgtest.Eventually(t, "a transaction is open on the follower", func() bool {
		run(reader, "BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY") // at READ COMMITTED each read is routed separately
		if servingNode(reader) == 1 {
			return true
		}
		run(reader, "COMMIT")
		return false
	})

	writeNodes(0, 2)
	changes, err := p.Reload()
	if err != nil || len(changes) != 1 || changes[0].Key != "nodes" || changes[0].When != "at once" {
		t.Fatalf("%+v, %v", changes, err)
	}
	awaitStates("usable removed usable")
	if by := servingNode(reader); by != 1 {
		t.Errorf("the transaction has moved to server %d", by)
	}
	run(reader, "COMMIT")
	pgtest.Eventually(t, "the connections to the one that was taken out are closed", func() bool {
		open := 0
		for _, g := range p.pool.Stat() {
			if g.Address == cluster.Nodes()[1].Addr() {
				open += g.Open
			}
		}
		return open == 0
	})
	pgtest.Eventually(t, "the one that was added serves", func() bool { return servingNode(reader) == 2 })
	run(writer, "INSERT INTO t VALUES (2)")
	run(writer, "COMMIT")

	writeNodes(0, 0)
	if _, err := p.Reload(); err == nil || !strings.Contains(err.Error(), "twice") {
		t.Errorf("a server that is there twice: %v", err)
	}
	awaitStates("usable removed usable")
	for _, n := range p.Status().Nodes {
		if n.State == topology.Removed.String() {
			t.Errorf("the status shows %s", n.Address)
		}
	}
}
