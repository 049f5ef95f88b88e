package proxy

import (
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/lsnproxy/lsnproxy/internal/config"
	"github.com/lsnproxy/lsnproxy/internal/testkit/proxytest"
	"github.com/lsnproxy/lsnproxy/lagwatch"
	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
	"github.com/lsnproxy/lsnproxy/topology"
)

// startInFrontOf starts a proxy for a cluster, with additional YAML settings, and waits for its
// leader. reload replaces the nodes by those of the given cluster.
func startInFrontOf(t *testing.T, cluster *pgcluster.Cluster, settings string) (p *Proxy, reload func(*pgcluster.Cluster) error) {
	t.Helper()
	file := filepath.Join(t.TempDir(), "lsnproxy.yaml")
	write := func(c *pgcluster.Cluster) {
		text := settings + "\nnodes:\n"
		for _, n := range c.Nodes() {
			text += "- " + n.Addr() + "\n"
		}
		pgtest.Must(t, os.WriteFile(file, []byte(text), 0o600))
	}
	write(cluster)
	s, err := config.Source{File: file, Overrides: []string{"listen=127.0.0.1:0", "http=", "monitor.interval=50ms", "monitor.timeout=20s"}}.ReadFile()
	pgtest.Must(t, err)
	c := mustLoad(t, s)
	p, err = startProxy(c, config.NewLogger(c.Log, c.Log.Level, io.Discard))
	pgtest.Must(t, err)
	t.Cleanup(func() { p.Close(0) })
	p.enableReload(s, new(slog.LevelVar))
	pgtest.Eventually(t, "there is a leader", func() bool { return p.View().Leader != topology.NoLeader })
	return p, func(c *pgcluster.Cluster) error {
		write(c)
		_, err := p.Reload()
		return err
	}
}

func connectTo(t *testing.T, address any, database string) *pgx.Conn {
	t.Helper()
	conn, err := pgx.Connect(t.Context(), fmt.Sprintf("postgres://postgres@%s/%s?sslmode=disable", address, database))
	pgtest.Must(t, err)
	t.Cleanup(func() { conn.Close(t.Context()) })
	return conn
}

func queryText(t *testing.T, conn *pgx.Conn, sql string) (value string) {
	t.Helper()
	pgtest.Must(t, conn.QueryRow(t.Context(), sql).Scan(&value))
	return value
}

// TestCutover moves clients to a cluster whose LSNs are lower on the same timeline, and whose
// follower lacks the last write before RESUME.
func TestCutover(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	blue := pgtest.Start(t, pgcluster.Options{Followers: 1})
	o := pgtest.Quick(pgcluster.Options{Followers: 1})
	o.Templates = "" // a cached initdb would have the same system identifier
	green, err := pgcluster.Start(t.Context(), o)
	pgtest.Must(t, err)
	t.Cleanup(func() { pgtest.Must(t, green.Stop()) })
	pgtest.Must(t, green.WaitStreaming(t.Context()))
	onBlue, onGreen := connectTo(t, blue.Leader().Addr(), "postgres"), connectTo(t, green.Leader().Addr(), "postgres")
	proxytest.Exec(t, onBlue, "CREATE DATABASE left_behind")
	proxytest.Exec(t, onBlue, "SELECT pg_switch_wal(); CREATE TABLE color AS SELECT 'blue' AS name; SELECT pg_switch_wal()")
	proxytest.Exec(t, onGreen, "CREATE TABLE padding (); CREATE TABLE color AS SELECT 'incomplete' AS name")

	memory := filepath.Join(t.TempDir(), "memory")
	p, reload := startInFrontOf(t, blue, "monitor: {memory: "+memory+"}\nreads: {consistency: session}")
	wantRefusal := func(reload func(*pgcluster.Cluster) error, text string) {
		t.Helper()
		if err := reload(green); err == nil || !strings.Contains(err.Error(), text) {
			t.Fatalf("reload: %v; want an error with %q", err, text)
		}
	}
	const read = "SELECT name FROM color"
	awaitFollowerRead := func(conn *pgx.Conn, c *pgcluster.Cluster, want string) {
		t.Helper()
		pgtest.Eventually(t, "a follower serves the read", func() bool {
			if got := queryText(t, conn, read); got != want {
				t.Fatalf("read %q, want %q", got, want)
			}
			return strings.HasPrefix(queryText(t, conn, "SHOW lsnproxy.node"), c.Followers()[0].Addr())
		})
	}
	writer, reader, importer := connectTo(t, p.ClientAddr(), "postgres"), connectTo(t, p.ClientAddr(), "postgres"), connectTo(t, p.ClientAddr(), "postgres")
	leftBehind := connectTo(t, p.ClientAddr(), "left_behind")
	proxytest.Exec(t, writer, "UPDATE color SET name = name")
	blueToken := queryText(t, writer, "SHOW lsnproxy.token")
	proxytest.Exec(t, reader, "SET lsnproxy.token = '"+blueToken+"'")
	awaitFollowerRead(reader, blue, "blue")

	wantRefusal(reload, "run PAUSE")
	proxytest.Exec(t, writer, "BEGIN; UPDATE color SET name = name")
	p.server.BeginPause("")
	wantRefusal(reload, "the pause is not complete")
	proxytest.Exec(t, writer, "COMMIT")
	pgtest.Must(t, p.server.AwaitPause(t.Context(), ""))
	wantRefusal(reload, `database "left_behind"`)
	pgtest.Must(t, leftBehind.Close(t.Context()))
	pgtest.Eventually(t, "the client has left", func() bool { return p.server.Clients() == 3 })
	blueSystem := p.View().System
	pgtest.Must(t, reload(green))

	pgtest.Eventually(t, "the new follower is usable", func() bool { return CountUsableFollowers(p.View()) == 1 })
	pgtest.Must(t, green.Followers()[0].SetApplyDelay(t.Context(), 1<<40))
	proxytest.Exec(t, onGreen, "UPDATE color SET name = 'green'")
	p.server.Resume("")
	proxytest.Exec(t, importer, "SET lsnproxy.token = '"+blueToken+"'")
	newcomer := connectTo(t, p.ClientAddr(), "postgres")
	proxytest.Exec(t, newcomer, "SET lsnproxy.token = '"+blueToken+"'")
	for i, conn := range []*pgx.Conn{reader, writer, importer, newcomer} {
		if got := queryText(t, conn, read); got != "green" {
			t.Errorf("client %d read %q after the cutover", i, got)
		}
	}
	if got := queryText(t, connectTo(t, green.Followers()[0].Addr(), "postgres"), read); got != "incomplete" {
		t.Fatalf("the follower was meant to lag, but has %q", got)
	}
	pgtest.Must(t, green.Followers()[0].SetApplyDelay(t.Context(), 0))
	awaitFollowerRead(reader, green, "green")
	proxytest.Exec(t, writer, "UPDATE color SET name = 'greener'")
	awaitFollowerRead(writer, green, "greener")

	system := p.View().System
	if token := queryText(t, writer, "SHOW lsnproxy.token"); system == blueSystem || !strings.HasPrefix(token, fmt.Sprint(system, ":")) {
		t.Errorf("token %s in system %d, which was %d", token, system, blueSystem)
	}
	pgtest.Eventually(t, "monitor.memory and the WAL stream follow", func() bool {
		stored, _ := (&timelineFile{path: memory}).read()
		return stored.System == system && p.server.StreamStat().Mapped == 1
	})

	deciding, reload := startInFrontOf(t, blue, "failover: {mode: promote}\ncluster: {data: "+t.TempDir()+"}")
	pgtest.Must(t, deciding.server.Pause(t.Context(), ""))
	wantRefusal(reload, "the recorded leader belongs to the old cluster")
	if deciding.View().System != blueSystem {
		t.Error("a refused cutover changed the system identifier")
	}
}

func TestPlanCutover(t *testing.T) {
	const current = 1
	type servers = []lagwatch.Identification
	down := lagwatch.Identification{Err: errors.New("connection refused")}
	for name, c := range map[string]struct {
		found          servers
		primary, error string
	}{
		"none responds":      {found: servers{down}},
		"one is current":     {found: servers{{System: 2, Primary: true}, {System: current}}},
		"another cluster":    {found: servers{down, {System: 2}, {Address: "p", System: 2, Primary: true}}, primary: "p"},
		"only a standby":     {found: servers{down, {System: 2}}, error: "none of those that responded is its primary"},
		"two other clusters": {found: servers{{System: 2, Primary: true}, {System: 3, Primary: true}}, error: "different clusters"},
	} {
		to, err := planSwitchToOtherCluster(current, c.found)
		if (to != nil) != (c.primary != "") || to != nil && to.Primary != c.primary || (err != nil) != (c.error != "") || err != nil && !strings.Contains(err.Error(), c.error) {
			t.Errorf("%s: %+v, %v", name, to, err)
		}
	}
}
