package wal

import (
	"context"
	"fmt"
	"maps"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// server is a PostgreSQL server whose WAL files a test reads.
type server struct {
	t       testing.TB
	cluster *pgcluster.Cluster
	node    *pgcluster.Node
	conn    *pgx.Conn
}

func startServer(t testing.TB, settings map[string]string) *server {
	all := map[string]string{"autovacuum": "off", "wal_keep_size": "8GB"}
	maps.Copy(all, settings)
	c := pgtest.Start(t, pgcluster.Options{Settings: all})
	s := &server{t: t, cluster: c, node: c.Nodes()[0]}
	s.conn = s.connect()
	return s
}

func (s *server) connect() *pgx.Conn {
	conn, err := pgx.Connect(s.t.Context(), s.node.URL("postgres"))
	pgtest.Must(s.t, err)
	s.t.Cleanup(func() { _ = conn.Close(context.Background()) })
	return conn
}

func (s *server) exec(statements ...string) {
	s.t.Helper()
	for _, sql := range statements {
		if _, err := s.conn.Exec(s.t.Context(), sql); err != nil {
			s.t.Fatalf("%s: %v", sql, err)
		}
	}
}

func (s *server) queryNumber(sql string) uint64 {
	s.t.Helper()
	var n uint64
	pgtest.Must(s.t, s.conn.QueryRow(s.t.Context(), sql).Scan(&n))
	return n
}

func (s *server) segmentSize() uint64 {
	return s.queryNumber("SELECT pg_size_bytes(current_setting('wal_segment_size'))")
}

func (s *server) insertPosition() lsn.LSN {
	return lsn.Normalize(lsn.LSN(s.queryNumber("SELECT (pg_current_wal_insert_lsn() - '0/0')::int8")), s.segmentSize())
}

// flushWAL writes all WAL to the files and returns its end. It adds an empty commit.
func (s *server) flushWAL() lsn.LSN {
	end := s.insertPosition()
	s.exec("SELECT pg_logical_emit_message(true, '', '')")
	return end
}

// currentConfig returns the configuration of a stream that starts now.
func (s *server) currentConfig() Config {
	c := Config{SegmentSize: s.segmentSize(), BlockSize: s.queryNumber("SELECT current_setting('wal_block_size')::int")}
	c.Start = s.insertPosition() &^ lsn.LSN(c.BlockSize-1)
	c.NextXID = uint32(s.queryNumber(NextXIDQuery))
	return c
}

func (s *server) segmentPath(at lsn.LSN, segmentSize uint64) string {
	return filepath.Join(s.node.DataDir(), "pg_wal", fmt.Sprintf("%08X%08X%08X", 1, uint64(at)>>32, uint64(uint32(at))/segmentSize))
}

func (s *server) readWAL(c Config, end lsn.LSN) []byte {
	wal := make([]byte, end-c.Start)
	for at := c.Start; at < end; {
		f, err := os.Open(s.segmentPath(at, c.SegmentSize))
		pgtest.Must(s.t, err)
		next := min(end, lsn.LSN(alignUp(uint64(at)+1, c.SegmentSize)))
		_, err = f.ReadAt(wal[at-c.Start:next-c.Start], int64(uint64(at)%c.SegmentSize))
		pgtest.Must(s.t, err)
		pgtest.Must(s.t, f.Close())
		at = next
	}
	return wal
}

// resetWAL restarts the server after pg_resetwal with the given options.
func (s *server) resetWAL(options ...string) {
	pgtest.Must(s.t, s.node.Stop(pgcluster.Fast))
	if out, err := s.node.Command(s.cluster.Program("pg_resetwal"), append(options, s.node.DataDir())...).CombinedOutput(); err != nil {
		s.t.Fatalf("pg_resetwal: %v: %s", err, out)
	}
	pgtest.Must(s.t, s.node.Start(s.t.Context()))
	s.conn = s.connect()
}

// describeCommits runs statements and describes the commits that they cause.
func (s *server) describeCommits(statements ...string) string {
	c, before := s.currentConfig(), s.insertPosition()
	s.exec(statements...)
	_, commits, err := decodeChunks(s.t, c, s.readWAL(c, s.flushWAL()), 4096)
	pgtest.Must(s.t, err)
	words := map[string]bool{}
	for _, commit := range commits {
		if commit.End <= before || commit.InPlace {
			continue
		}
		for _, change := range commit.Changes {
			var name string
			pgtest.Must(s.t, s.conn.QueryRow(s.t.Context(), `
				SELECT coalesce(min(CASE WHEN relname = 'pg_statistic' THEN relname::text WHEN oid < 16384 THEN 'catalog'
					WHEN relkind = 't' THEN 'toast' ELSE relname END), 'unmapped')
				FROM pg_class WHERE pg_relation_filenode(oid) = $1`, change.Number).Scan(&name))
			words[name] = true
		}
		for word, set := range map[string]bool{"INCOMPLETE": commit.Incomplete, "CREATES": commit.CreatesStorage, "DROPS": commit.DropsStorage} {
			if set {
				words[word] = true
			}
		}
	}
	return strings.Join(slices.Sorted(maps.Keys(words)), " ")
}

const testSchema = `
	CREATE TABLE plain (id int PRIMARY KEY, body text);
	CREATE TABLE notes (id int);
	CREATE TABLE totals AS SELECT 0 AS n;
	CREATE TABLE counted (id int);
	CREATE FUNCTION count_row() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN UPDATE totals SET n = n + 1; RETURN new; END';
	CREATE TRIGGER count_row AFTER INSERT ON counted FOR EACH ROW EXECUTE FUNCTION count_row();
	CREATE TABLE child (id int REFERENCES plain ON DELETE CASCADE);
	CREATE TABLE events (id int) PARTITION BY RANGE (id);
	CREATE TABLE events_low PARTITION OF events FOR VALUES FROM (0) TO (10);
	CREATE TABLE events_high PARTITION OF events DEFAULT;
	CREATE SEQUENCE numbers`

// testWrites has statements, separated by newlines, and what their commits must report.
var testWrites = []struct{ statements, want string }{
	{"INSERT INTO plain VALUES (1), (2)", "plain"},
	{"INSERT INTO plain VALUES (1), (3) ON CONFLICT (id) DO UPDATE SET body = 'x'", "plain"},
	{"INSERT INTO plain SELECT 4, string_agg(md5(i::text), '') FROM generate_series(1, 5000) i", "plain toast"},
	{"INSERT INTO counted VALUES (1)", "counted totals"},
	{"INSERT INTO child VALUES (1)", "child"}, // only locks the row in plain
	{"DELETE FROM plain WHERE id = 1", "child plain"},
	{"INSERT INTO events VALUES (1)", "events_low"},
	{"UPDATE events SET id = 20", "events_high events_low"},
	{"COPY notes FROM PROGRAM 'seq 5000'", "notes"},
	{"CHECKPOINT\nUPDATE notes SET id = 0 WHERE id % 100 = 0", "notes"}, // with page images
	{"SELECT pg_switch_wal()\nDELETE FROM notes WHERE id = 0", "notes"},
	{"SELECT FROM plain FOR UPDATE\nSELECT nextval('numbers')\nNOTIFY channel\nVACUUM FREEZE notes", ""},
	{"BEGIN; INSERT INTO notes VALUES (1); ROLLBACK", ""},
	{"BEGIN; SAVEPOINT a; INSERT INTO notes VALUES (1); RELEASE a; SAVEPOINT b; SAVEPOINT c; DELETE FROM plain; RELEASE c; ROLLBACK TO b; COMMIT", "notes"},
	{"DO 'BEGIN FOR i IN 1..200 LOOP BEGIN INSERT INTO notes VALUES (i); EXCEPTION WHEN OTHERS THEN END; END LOOP; END'", "notes"},
	{"BEGIN; SAVEPOINT a; INSERT INTO notes VALUES (1); CREATE TABLE prepared (); DROP TABLE child; PREPARE TRANSACTION 'a'\nCOMMIT PREPARED 'a'", "CREATES DROPS catalog notes"},
	{"BEGIN; INSERT INTO notes VALUES (1); PREPARE TRANSACTION 'b'\nROLLBACK PREPARED 'b'", ""},
	{"BEGIN; INSERT INTO notes VALUES (1); PREPARE TRANSACTION 'c'", ""},
	{"COMMIT PREPARED 'c'", "INCOMPLETE"},
	{"SELECT pg_replication_origin_create('o')", "catalog"},
	{"SELECT pg_replication_origin_session_setup('o')\nUPDATE totals SET n = 0\nSELECT pg_replication_origin_session_reset()", "totals"},
	{"ANALYZE totals", "pg_statistic"},
	{"CREATE TEMP TABLE temporary (id int PRIMARY KEY)\nINSERT INTO temporary VALUES (1)\nDROP TABLE temporary", "catalog"},
	{"CREATE TABLE permanent (id int)", "CREATES catalog"},
	{"CREATE UNLOGGED TABLE unlogged (id int)", "CREATES catalog"},
	{"TRUNCATE permanent", "CREATES DROPS catalog"},
	{"DROP TABLE permanent", "DROPS catalog"},
	{"ALTER ROLE postgres CONNECTION LIMIT 99", "catalog"},
	{"CREATE DATABASE other", "INCOMPLETE"},
}

func TestServerWrites(t *testing.T) {
	for name, settings := range map[string]map[string]string{
		"replica":            {},
		"logical compressed": {"wal_level": "logical", "wal_compression": "on", "track_commit_timestamp": "on"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := startServer(t, settings)
			c := s.currentConfig()
			s.exec(testSchema)
			for _, w := range testWrites {
				got := s.describeCommits(strings.Split(w.statements, "\n")...)
				if got != w.want && (w.want != "INCOMPLETE" || !strings.Contains(got, w.want)) {
					t.Errorf("%s: got %q, want %q", w.statements, got, w.want)
				}
			}
			s.compareWithDump(c)
		})
	}
}

// TestCatalogCacheHashes checks the hash functions, which PostgreSQL does not document, against a server.
func TestCatalogCacheHashes(t *testing.T) {
	t.Parallel()
	s := startServer(t, nil)
	lastCommit := func(sql string) Commit {
		c := s.currentConfig()
		s.exec(sql)
		_, commits, err := decodeChunks(t, c, s.readWAL(c, s.flushWAL()), 4096)
		pgtest.Must(t, err)
		return commits[len(commits)-1]
	}
	for _, c := range []struct {
		sql  string
		want int
	}{
		{"CREATE TEMP TABLE toasted (id int PRIMARY KEY, body text)", 1},
		{"CREATE TABLE numbered (id serial)", 2},
		{"CREATE TEMP TABLE brief (body text) ON COMMIT DROP", 2},
		{"DROP TABLE toasted", 1},
		{"CREATE TYPE pair AS (a int); CREATE VIEW one AS SELECT 1; CREATE DOMAIN small AS int; ALTER TABLE numbered ADD body text", 0},
	} {
		if got := lastCommit(c.sql).TablesAndSequences; got != c.want {
			t.Errorf("%s: %d tables and sequences, want %d", c.sql, got, c.want)
		}
	}
	domain := uint32(s.queryNumber("SELECT 'small'::regtype::oid::int8"))
	if got := lastCommit("ALTER DOMAIN small ADD CHECK (VALUE < 5)").Objects; !slices.Contains(got, domain) {
		t.Errorf("the objects %v lack the domain %d", got, domain)
	}
}

// TestTransactionOlderThanTheStream uses the newest transaction, whose ID is not
// below the xmax of a snapshot.
func TestTransactionOlderThanTheStream(t *testing.T) {
	t.Parallel()
	s := startServer(t, nil)
	s.exec("CREATE TABLE notes (id int)")
	writer := *s
	writer.conn = s.connect()
	writer.exec("BEGIN", "INSERT INTO notes VALUES (1)", "SELECT pg_logical_emit_message(true, '', repeat('x', 20000))")
	c := s.currentConfig()
	writer.exec("COMMIT", "INSERT INTO notes VALUES (2)")
	_, commits, err := decodeChunks(t, c, s.readWAL(c, s.flushWAL()), 4096)
	pgtest.Must(t, err)
	if n := len(commits); n < 2 || !commits[n-2].Incomplete || commits[n-2].XID != c.NextXID-1 || commits[n-1].Incomplete {
		t.Errorf("got %+v with the next ID %d", commits, c.NextXID)
	}
}

// TestServerCrash loses the end of a record and an open transaction, on 1 MB segments.
func TestServerCrash(t *testing.T) {
	t.Parallel()
	s := startServer(t, nil)
	s.resetWAL("--wal-segsize=1")
	s.exec("CREATE TABLE notes (id int)")
	c := s.currentConfig()
	s.exec("BEGIN", "INSERT INTO notes VALUES (1)", "SELECT pg_logical_emit_message(false, '', repeat('x', 1500000))")
	s.conn = s.connect()
	last := s.segmentPath(s.flushWAL(), c.SegmentSize)
	pgtest.Must(t, s.node.Stop(pgcluster.Immediate))
	pgtest.Must(t, os.Remove(last))
	pgtest.Must(t, s.node.Start(t.Context()))
	s.conn = s.connect()
	s.exec("INSERT INTO notes VALUES (2)", "CHECKPOINT")
	s.compareWithDump(c)

	end, overwritten := s.flushWAL(), false
	s.dumpWAL(c.Start, end, func(r dumpedRecord) { overwritten = overwritten || r.kind == "OVERWRITE_CONTRECORD" })
	d, _, err := decodeChunks(t, c, s.readWAL(c, end), 4096)
	if err != nil || !overwritten || len(d.tracker.open) > 0 {
		t.Errorf("error %v, record overwritten: %v, %d open transactions", err, overwritten, len(d.tracker.open))
	}
}

func TestServerWraparound(t *testing.T) {
	t.Parallel()
	s := startServer(t, nil)
	s.exec("CREATE TABLE notes (id int)", "VACUUM FREEZE")
	const first = math.MaxUint32 + 1 - 32768 // the first ID of a page in pg_xact
	s.resetWAL(fmt.Sprint("--next-transaction-id=", first), fmt.Sprint("--oldest-transaction-id=", first))
	commit := func(transactions int) {
		s.exec(fmt.Sprintf("DO 'BEGIN FOR i IN 1..%d LOOP INSERT INTO notes VALUES (i); COMMIT; END LOOP; END'", transactions))
	}
	commit(32768 - 50)
	c := s.currentConfig()
	commit(100)
	if next := s.currentConfig().NextXID; c.NextXID < first || next > 100 {
		t.Fatalf("the IDs went from %d to %d", c.NextXID, next)
	}
	s.compareWithDump(c)
}

// BenchmarkDecoder decodes WAL of a real server. Short records cost most per byte.
func BenchmarkDecoder(b *testing.B) {
	s := startServer(b, nil)
	s.exec(`CREATE TABLE accounts (id int PRIMARY KEY, balance int, filler char(84));
		CREATE TABLE tellers (LIKE accounts INCLUDING ALL);
		CREATE TABLE branches (LIKE accounts INCLUDING ALL);
		CREATE TABLE log (id int, at timestamptz)`)
	for _, workload := range []struct{ name, sql string }{
		{"bulk-insert", `INSERT INTO accounts SELECT i, 0, '' FROM generate_series(1, 100000) i;
			INSERT INTO tellers SELECT * FROM accounts WHERE id <= 100; INSERT INTO branches SELECT * FROM tellers`},
		{"tpcb-like", `DO 'BEGIN FOR i IN 1..20000 LOOP
			UPDATE accounts SET balance = i WHERE id = i * 7919 % 100000 + 1; UPDATE tellers SET balance = i WHERE id = i % 100 + 1;
			UPDATE branches SET balance = i WHERE id = i % 10 + 1; INSERT INTO log VALUES (i, now()); COMMIT; END LOOP; END'`},
		{"one-row-commits", `DO 'BEGIN FOR i IN 1..50000 LOOP INSERT INTO log VALUES (i, now()); COMMIT; END LOOP; END'`},
	} {
		c := s.currentConfig()
		s.exec(workload.sql)
		wal := s.readWAL(c, s.flushWAL())
		b.Run(workload.name, func(b *testing.B) {
			b.SetBytes(int64(len(wal)))
			b.ReportAllocs()
			before := cpuSeconds(b)
			for b.Loop() {
				d, err := NewDecoder(c)
				pgtest.Must(b, err)
				for chunk := range slices.Chunk(wal, 128<<10) { // the size of a WAL sender's messages
					if err := d.Write(chunk, func(*Commit) {}); err != nil {
						b.Fatal(err)
					}
				}
			}
			b.ReportMetric(float64(b.N*len(wal))/1e6/(cpuSeconds(b)-before), "MB/cpu-s")
		})
	}
}

// cpuSeconds returns the CPU time of this process, which depends less on other load than
// the elapsed time does.
func cpuSeconds(b *testing.B) float64 {
	var usage syscall.Rusage
	pgtest.Must(b, syscall.Getrusage(syscall.RUSAGE_SELF, &usage))
	return float64(usage.Utime.Nano()+usage.Stime.Nano()) / 1e9
}
