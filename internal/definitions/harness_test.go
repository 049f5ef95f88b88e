package definitions

import (
	"context"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/walstream"
	"github.com/lsnproxy/lsnproxy/lagwatch"
	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
	"github.com/lsnproxy/lsnproxy/reactor"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/topology"
)

// harness is a Keeper with a WAL stream from a leader that has one follower. Tests write directly
// to the leader.
type harness struct {
	*testing.T
	cluster *pgcluster.Cluster
	keeper  *Keeper
	stream  *walstream.Stream
	db      *Database // the database "postgres"
	leader  *pgx.Conn // connection to that database on the leader
}

func newHarness(t *testing.T) *harness {
	t.Helper()
	c := pgtest.Start(t, pgcluster.Options{Followers: 1, Settings: map[string]string{"max_prepared_transactions": "4", "autovacuum": "off"}})
	log := slog.New(slog.NewTextHandler(t.Output(), &slog.HandlerOptions{Level: slog.LevelWarn}))
	engine, err := reactor.New(reactor.Options{Loops: 1, Log: log})
	pgtest.Must(t, err)
	board := topology.NewBoard([]string{c.Leader().Addr(), c.Followers()[0].Addr()})
	watch := lagwatch.New(board, engine, lagwatch.Options{User: "postgres", Database: "postgres", Interval: 50 * time.Millisecond, Timeout: 20 * time.Second, Log: log})
	watch.Start()
	monitor := func() backend.Login { return backend.Login{User: "postgres", Database: "postgres"} }
	ctx, cancel := context.WithCancel(context.Background())
	h := &harness{T: t, cluster: c, stream: walstream.New(walstream.Options{Board: board, Watch: watch, Login: monitor, Log: log})}
	h.stream.Enable(true)
	h.stream.Start(ctx)
	h.keeper = New(ctx, Options{Board: board, Watch: watch, Stream: h.stream, MonitorLogin: monitor, OnTemplateStatus: func(string, bool) {}, Log: log})
	t.Cleanup(func() {
		cancel()
		h.keeper.Wait()
		watch.Close()
		engine.Close()
	})
	h.db, h.leader = h.logIn("postgres"), h.connect("postgres")
	h.awaitLoaded(h.db)
	return h
}

func (h *harness) logIn(name string) *Database {
	d := h.keeper.Database(name)
	d.RecordLogin(backend.Login{User: "postgres", Database: name})
	return d
}

func (h *harness) connect(database string) *pgx.Conn {
	h.Helper()
	conn, err := pgx.Connect(pgtest.Soon(h), h.cluster.Leader().URL(database))
	pgtest.Must(h, err)
	h.Cleanup(func() { _ = conn.Close(context.Background()) })
	return conn
}

// exec runs SQL on the leader. A line break separates queries.
func (h *harness) exec(sql string) { h.Helper(); h.execOn(h.leader, sql) }

func (h *harness) execOn(conn *pgx.Conn, sql string) {
	h.Helper()
	for query := range strings.Lines(sql) {
		if _, err := conn.Exec(pgtest.Soon(h), query); err != nil {
			h.Fatalf("%s: %v", query, err)
		}
	}
}

// flushAndDecode forces a WAL flush on the leader, waits until the stream has decoded that WAL, and
// returns the decoded position.
func (h *harness) flushAndDecode() lsn.Position {
	h.Helper()
	var text string
	pgtest.Must(h, h.leader.QueryRow(pgtest.Soon(h), "SELECT pg_logical_emit_message(true, '', '')::text").Scan(&text))
	at, err := lsn.Parse(text)
	pgtest.Must(h, err)
	pgtest.Eventually(h, "the stream has decoded the WAL", func() bool { h.stream.RecordDependentRead(); return h.stream.Decoded().LSN > at })
	return h.stream.Decoded()
}

// awaitLoaded waits until a database has a catalog and a current relation map.
func (h *harness) awaitLoaded(d *Database) lsn.Position {
	h.Helper()
	at := h.flushAndDecode()
	pgtest.Eventually(h, "the catalog and the map are loaded", func() bool {
		_, needed := d.Freshness().NextMapLoad()
		return d.Freshness().IsStreamActive() && !needed && d.Catalog() != nil
	})
	return at
}

// unknownFootprint is the relation name that stands for a read without a known footprint.
const unknownFootprint = "*"

// changedSince returns those of the space-separated relations whose reads need a position later
// than since.
func (h *harness) changedSince(d *Database, since lsn.Position, relations string) string {
	h.Helper()
	now := h.flushAndDecode()
	return strings.Join(slices.DeleteFunc(strings.Fields(relations), func(name string) bool {
		f := route.Footprint{Keys: [23]uint16{route.RelationKey(name)}, Count: 1, Known: name != unknownFootprint}
		need, reduced := d.Freshness().RequiredPositionForTables(now, &f)
		if !reduced {
			h.Fatalf("%s is decoded, but was not reduced", now)
		}
		return need.LSN <= since.LSN
	}), " ")
}
