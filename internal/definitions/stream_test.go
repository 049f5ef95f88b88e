package definitions

import (
	"fmt"
	"testing"
	"time"

	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

const tablesSchema = `CREATE TABLE quiet(id int); CREATE TABLE plain(id int, body text); CREATE TABLE notes(id int)
CREATE TABLE totals(n int); INSERT INTO totals VALUES (0); CREATE TABLE counted(id int)
CREATE FUNCTION count_it() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN UPDATE totals SET n = n + 1; RETURN new; END $$
CREATE TRIGGER t AFTER INSERT ON counted FOR EACH ROW EXECUTE FUNCTION count_it()
CREATE TABLE parent(id int PRIMARY KEY); CREATE TABLE child(id int REFERENCES parent ON UPDATE CASCADE)
INSERT INTO parent VALUES (0); INSERT INTO child VALUES (0)
CREATE TABLE events(id int) PARTITION BY RANGE (id); CREATE TABLE events_low PARTITION OF events FOR VALUES FROM (0) TO (9)
CREATE TABLE events_rest PARTITION OF events DEFAULT PARTITION BY RANGE (id); CREATE TABLE events_leaf PARTITION OF events_rest DEFAULT
CREATE FUNCTION run(s text) RETURNS void LANGUAGE plpgsql AS $$ BEGIN EXECUTE s; END $$
CREATE TABLE ruled(id int); CREATE TABLE audit(id int); CREATE RULE r AS ON INSERT TO ruled DO ALSO INSERT INTO audit VALUES (new.id)
CREATE TABLE base(id int); CREATE VIEW inner_view AS TABLE base; CREATE VIEW outer_view AS TABLE inner_view
CREATE MATERIALIZED VIEW stored AS TABLE base
CREATE TABLE members(id int); CREATE TABLE secrets(id int); CREATE VIEW secret_view AS TABLE secrets
CREATE POLICY p ON secrets USING (id IN (TABLE members)); CREATE POLICY p ON members USING (id IN (TABLE secrets))
CREATE TABLE animals(id int); CREATE TABLE cats() INHERITS (animals)
CREATE TABLE owned(id int); ALTER EXTENSION plpgsql ADD TABLE owned; CREATE ROLE app; GRANT CREATE ON SCHEMA public TO app
CREATE EXTENSION pg_surgery; CREATE TEMP TABLE first_in_schema()`

const allTables = "quiet plain notes totals counted parent child events events_low events_rest events_leaf ruled audit " +
	"base inner_view outer_view stored members secrets secret_view animals cats *"

// TestCommitsMarkTheirTables checks, for each kind of write, which reads must wait for it and whether it invalidates the catalog.
func TestCommitsMarkTheirTables(t *testing.T) {
	t.Parallel()
	h := newHarness(t)
	h.exec(tablesSchema)
	const temporary = "CREATE TEMP TABLE scratch(id serial PRIMARY KEY, body text DEFAULT '' CHECK (body <> 'x')) ON COMMIT DROP; "
	const ddl, cluster = "DDL", "cluster"
	for _, c := range []struct{ sql, want string }{
		{"INSERT INTO plain VALUES (1)", "plain *"},
		{"INSERT INTO counted VALUES (1)", "totals counted *"},
		{"UPDATE parent SET id = 1", "parent child *"},
		{"INSERT INTO child VALUES (1)", "child *"}, // only locks the parent's row
		{"INSERT INTO events VALUES (1)", "events events_low *"},
		{"INSERT INTO events VALUES (10)", "events events_rest events_leaf *"},
		{"SELECT run('INSERT INTO no' || 'tes VALUES (1)')", "notes *"},
		{"INSERT INTO ruled VALUES (1)", "ruled audit *"},
		{"BEGIN; SAVEPOINT s; INSERT INTO notes VALUES (2); RELEASE s; SAVEPOINT u; INSERT INTO audit VALUES (2); ROLLBACK TO u; COMMIT", "notes *"},
		{"INSERT INTO plain SELECT 2, string_agg(md5(i::text), '') FROM generate_series(1, 5000) i", "plain *"},
		{"INSERT INTO notes SELECT generate_series(1, 20000)", "notes *"},
		{"COPY notes FROM PROGRAM 'seq 3'", "notes *"},
		{"DELETE FROM notes", "notes *"},
		{"INSERT INTO base VALUES (1)", "base inner_view outer_view *"},
		{"INSERT INTO members VALUES (1)", "members secrets secret_view *"},
		{"INSERT INTO cats VALUES (1)", "animals cats *"},
		{"INSERT INTO animals VALUES (1)", "animals *"},
		{"BEGIN; INSERT INTO notes VALUES (3); PREPARE TRANSACTION 'a'", ""},
		{"COMMIT PREPARED 'a'", "notes *"},
		{"BEGIN; SET LOCAL synchronous_commit = off; INSERT INTO notes VALUES (4); COMMIT", "notes *"},
		{"BEGIN; INSERT INTO notes VALUES (5); ROLLBACK", ""},
		{"INSERT INTO owned VALUES (1)", allTables},

		{"SELECT pg_logical_emit_message(true, '', '')", ""},
		{"VACUUM notes", "*"}, // updates pg_class in place
		{"SELECT heap_force_kill('totals', ARRAY(SELECT ctid FROM totals))", "totals *"},
		{"ANALYZE plain, events", "*"},
		{"SELECT lo_unlink(lo_from_bytea(0, 'x'))", "*"},
		{"COMMENT ON TABLE plain IS 'x'", "*"},
		{"BEGIN; " + temporary + "INSERT INTO notes VALUES (6); COMMIT", "notes *"},
		{"BEGIN; SET LOCAL ROLE app; " + temporary + "COMMIT", "*"},
		{"CREATE TEMP TABLE kept AS TABLE plain\nCREATE INDEX ON kept (id)\nANALYZE kept\nTRUNCATE kept\nDROP TABLE kept", "*"},

		{"ALTER ROLE app CONNECTION LIMIT 99", cluster},
		{"CREATE OR REPLACE FUNCTION run(s text) RETURNS void LANGUAGE sql AS 'SELECT'", ddl},
		{"TRUNCATE notes", ddl},
		{"INSERT INTO notes VALUES (7)", "notes *"},
		{"REFRESH MATERIALIZED VIEW stored", ddl},
		{"BEGIN; ALTER TABLE plain ADD late int; PREPARE TRANSACTION 'b'\nCOMMIT PREPARED 'b'", ddl},
		{temporary + "ALTER TABLE plain ADD more int", ddl},
		{temporary + "ALTER TABLE secrets ENABLE ROW LEVEL SECURITY", ddl},
		{temporary + "GRANT SELECT ON plain TO app", ddl},
		{temporary + "CREATE TABLE fresh()", ddl},
		{temporary + "CREATE UNLOGGED TABLE unlogged()", ddl},
		{temporary + "CREATE VIEW new_view AS SELECT 1", ddl},
		{temporary + "CREATE TYPE mood AS ENUM ('ok')", ddl},
		{"CREATE DOMAIN positive AS int CHECK (VALUE > 0)", ddl},
		{temporary + "CREATE DOMAIN rating AS int", ddl},
		{temporary + "ALTER DOMAIN rating ADD CONSTRAINT small CHECK (VALUE < 5)", ddl},
		{temporary + "ALTER DOMAIN rating RENAME CONSTRAINT small TO low", ddl},
		{temporary + "ALTER DOMAIN rating DROP CONSTRAINT low", ddl},
		{temporary + "DROP DOMAIN rating", ddl},
		{temporary + "CREATE TYPE shell", ddl},
		{temporary + "CREATE TYPE empty AS ENUM ()", ddl},
		{"CREATE TYPE pair AS (a int)", ddl},
		{"ALTER TYPE pair ADD ATTRIBUTE b int", ddl},
		{temporary + "CREATE TYPE nothing AS ()", ddl},
		{temporary + "DROP TYPE nothing", ddl},
		{temporary + "ALTER INDEX parent_pkey RENAME TO parent_key", ddl},
		{"CREATE TEMP TABLE typed(p pair, n positive, id int GENERATED ALWAYS AS IDENTITY)\nALTER TABLE typed ADD body text UNIQUE\nDISCARD TEMP", "*"},
		{"CREATE OR REPLACE VIEW inner_view AS TABLE notes", ddl},
		{"INSERT INTO notes VALUES (8)", "notes inner_view outer_view *"},

		{"VACUUM FULL pg_class, pg_type, pg_shdepend, pg_authid", ddl},
		{"BEGIN; SET LOCAL ROLE app; " + temporary + "COMMIT", "*"},
		{"ALTER ROLE app CONNECTION LIMIT 98", cluster},
		{"ALTER TABLE plain ENABLE ROW LEVEL SECURITY", ddl},
	} {
		before, generation := h.awaitLoaded(h.db), h.db.Generation()
		h.exec(c.sql)
		want := c.want
		if want == ddl || want == cluster {
			want = allTables
		}
		if got := h.changedSince(h.db, before, allTables); got != want {
			t.Errorf("%s\nchanges %q, want %q", c.sql, got, want)
		}
		if invalidated := h.db.Generation() != generation; invalidated != (c.want == ddl) {
			t.Errorf("%s\ninvalidates the catalog: %v", c.sql, invalidated)
		}
		if h.awaitLoaded(h.db); h.changedSince(h.db, before, allTables) != want {
			t.Errorf("%s\nchanges other tables after the map is loaded", c.sql)
		}
	}
}

func TestOpaqueRelationsWaitForEveryCommit(t *testing.T) {
	t.Parallel()
	h := newHarness(t)
	h.exec(`CREATE TABLE hot(id int); CREATE TABLE guarded(id int); CREATE TABLE quiet(id int)
CREATE FUNCTION hidden(int, int) RETURNS bool STABLE LANGUAGE sql AS 'SELECT count(*) > 0 FROM hot'
CREATE FUNCTION native(int, int) RETURNS bool IMMUTABLE LANGUAGE internal AS 'int4eq'
CREATE OPERATOR === (FUNCTION = hidden, LEFTARG = int, RIGHTARG = int)
CREATE VIEW by_function AS SELECT hidden(1, 1); CREATE VIEW above AS TABLE by_function; CREATE VIEW by_operator AS SELECT 1 === 1
CREATE VIEW by_catalog AS SELECT relname FROM pg_class; CREATE VIEW by_native AS SELECT native(id, 1) FROM quiet
CREATE POLICY p ON guarded USING (hidden(id, 1))
CREATE ACCESS METHOD other TYPE TABLE HANDLER heap_tableam_handler; CREATE TABLE by_method() USING other`)
	before := h.awaitLoaded(h.db)
	h.exec("INSERT INTO hot VALUES (1)")
	const want = "by_function above by_operator by_catalog guarded by_method"
	if got := h.changedSince(h.db, before, want+" by_native quiet"); got != want {
		t.Errorf("changed %q, want %q", got, want)
	}
}

// TestTablesThatAnExtensionManages imitates TimescaleDB, which reads a chunk's compressed rows from a
// table that no system catalog ties to the chunk.
func TestTablesThatAnExtensionManages(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	h := newHarness(t)
	h.exec(`CREATE SCHEMA internal; ALTER EXTENSION plpgsql ADD SCHEMA internal; CREATE TABLE hot(); CREATE TABLE quiet()
CREATE TABLE readings(); CREATE TABLE internal.chunk() INHERITS (readings); CREATE TABLE internal.compressed(); CREATE VIEW above AS TABLE readings
CREATE TABLE owned(); ALTER EXTENSION plpgsql ADD TABLE owned; CREATE TABLE owned_child() INHERITS (owned)
CREATE FUNCTION guard() RETURNS trigger LANGUAGE internal AS 'suppress_redundant_updates_trigger'; ALTER EXTENSION plpgsql ADD FUNCTION guard
CREATE TABLE guarded(); CREATE TRIGGER t BEFORE UPDATE ON guarded FOR EACH ROW EXECUTE FUNCTION guard()
CREATE EXTENSION moddatetime; CREATE TRIGGER t BEFORE UPDATE ON quiet FOR EACH ROW EXECUTE FUNCTION moddatetime(at)`)
	const managed = "readings chunk above owned guarded"
	for table, want := range map[string]string{"internal.compressed": managed + " quiet", "owned_child": managed + " quiet", "hot": managed} {
		before := h.awaitLoaded(h.db)
		h.exec("INSERT INTO " + table + " DEFAULT VALUES")
		if got := h.changedSince(h.db, before, managed+" quiet"); got != want {
			t.Errorf("a write to %s changes %q, want %q", table, got, want)
		}
	}
}

// TestTypesNewerThanTheMap changes types that the map lacks, because the follower does not replay.
func TestTypesNewerThanTheMap(t *testing.T) {
	t.Parallel()
	h := newHarness(t)
	const temporary = "CREATE TEMP TABLE scratch_%d(id int PRIMARY KEY) ON COMMIT DROP; %s"
	h.exec("CREATE TEMP TABLE first_in_schema()")
	h.awaitLoaded(h.db)
	pgtest.Must(t, h.cluster.Followers()[0].PauseReplay(pgtest.Soon(t)))
	for i, sql := range []string{
		"CREATE TYPE pair AS (a int)", "ALTER TYPE pair ADD ATTRIBUTE b int", "",
		"CREATE DOMAIN rating AS int", "ALTER DOMAIN rating ADD CONSTRAINT small CHECK (VALUE < 5)", "ALTER DOMAIN rating DROP CONSTRAINT small", "",
	} {
		before := h.db.ChangeCount()
		h.exec(fmt.Sprintf(temporary, i, sql))
		if h.flushAndDecode(); (h.db.ChangeCount() != before) != (sql != "") {
			t.Errorf("%q beside a temporary table: %d catalog changes", sql, h.db.ChangeCount()-before)
		}
	}
}

// TestTemporaryTablesDoNotPreventLoads runs DDL while temporary tables are created and dropped and
// the follower lags.
func TestTemporaryTablesDoNotPreventLoads(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	h := newHarness(t)
	h.exec("CREATE TABLE quiet(id int); CREATE ROLE app")
	pgtest.Must(t, h.cluster.Followers()[0].SetApplyDelay(pgtest.Soon(t), 200*time.Millisecond))
	busy, stop, rounds := h.connect("postgres"), make(chan struct{}), make(chan int)
	h.execOn(busy, "SET ROLE app; CREATE TEMP TABLE first_in_schema()")
	go func() {
		for n := 0; ; n++ {
			select {
			case <-stop:
				rounds <- n
				return
			case <-time.After(5 * time.Millisecond):
			}
			for _, sql := range []string{"CREATE TEMP TABLE t(id int PRIMARY KEY, body text)", "INSERT INTO t VALUES (1)", "TRUNCATE t", "DROP TABLE t"} {
				if _, err := busy.Exec(t.Context(), sql); err != nil {
					t.Error(err)
				}
			}
		}
	}()
	h.exec("CREATE TABLE hot(id int)")
	before := h.flushAndDecode()
	h.exec("INSERT INTO hot VALUES (1)") // written before the map contains the table
	h.awaitLoaded(h.db)
	stat, generation := h.stream.Stat(), h.db.Generation()
	time.Sleep(time.Second)
	if got := h.changedSince(h.db, before, "hot quiet"); got != "hot" {
		t.Errorf("changed %q, want hot", got)
	}
	close(stop)
	t.Logf("%d temporary tables", <-rounds)
	if now := h.stream.Stat(); now.MapLoads != stat.MapLoads || h.db.Generation() != generation || now.Commits == stat.Commits {
		t.Errorf("from %+v to %+v, and generation from %d to %d", stat.Stat, now.Stat, generation, h.db.Generation())
	}
}

func TestDatabasesAreTrackedByOID(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	h := newHarness(t)
	write := func(database, sql string) {
		conn := h.connect(database)
		h.execOn(conn, sql)
		pgtest.Must(t, conn.Close(t.Context()))
	}
	h.exec("CREATE DATABASE a\nCREATE DATABASE b")
	write("a", "CREATE TABLE one(); CREATE TABLE two()")
	write("b", "CREATE TABLE one(); CREATE TABLE two()")
	a := h.logIn("a")
	expect := func(database, want string) {
		t.Helper()
		before := h.awaitLoaded(a)
		write(database, "INSERT INTO one DEFAULT VALUES")
		if got := h.changedSince(a, before, "one two *"); got != want {
			t.Errorf("a write in %s changes %q in a, want %q", database, got, want)
		}
	}
	expect("a", "one *")
	expect("b", "")
	if h.awaitLoaded(h.db); h.stream.Stat().Mapped != 2 {
		t.Errorf("%d maps, want none for the database without clients", h.stream.Stat().Mapped)
	}

	generation := a.Generation()
	h.exec("BEGIN; ALTER DATABASE a RENAME TO c; ALTER DATABASE b RENAME TO a; COMMIT")
	expect("a", "one *")
	expect("c", "")
	if a.Generation() == generation {
		t.Error("the catalog of the previous database was kept")
	}

	h.exec("DROP DATABASE a WITH (FORCE)\nCREATE DATABASE a TEMPLATE c")
	pgtest.Must(t, h.cluster.WaitStreaming(pgtest.Soon(t)))
	pgtest.Eventually(t, "the new database has a map", func() bool { h.flushAndDecode(); return h.logIn("a").Freshness().IsStreamActive() })
	expect("a", "one *")
}

// TestGapCountsAsWrite checks that an interruption of the stream counts as a write to every table,
// as does a transaction that began before the stream did.
func TestGapCountsAsWrite(t *testing.T) {
	t.Parallel()
	h := newHarness(t)
	h.exec("CREATE TABLE one(); CREATE TABLE two()")
	before, generation := h.awaitLoaded(h.db), h.db.Generation()
	h.stream.Enable(false)
	pgtest.Eventually(t, "the stream has stopped", func() bool { return h.stream.Decoded().IsZero() })
	open := h.connect("postgres")
	h.execOn(open, "BEGIN; INSERT INTO one DEFAULT VALUES")
	h.exec("INSERT INTO one SELECT FROM generate_series(1, 1000)")
	h.stream.Enable(true)
	after := h.awaitLoaded(h.db)
	if got := h.changedSince(h.db, before, "one two"); got != "one two" || h.db.Generation() == generation {
		t.Errorf("the gap changes %q, and the generation from %d to %d", got, generation, h.db.Generation())
	}
	h.execOn(open, "COMMIT")
	if got := h.changedSince(h.db, after, "one two"); got != "one two" {
		t.Errorf("the older transaction changes %q", got)
	}
}

// TestCatalogLoadsWithoutFollower pauses replay, so that a catalog can come only from the leader and a map not at all.
func TestCatalogLoadsWithoutFollower(t *testing.T) {
	pgtest.Long(t)
	t.Parallel()
	h := newHarness(t)
	h.exec("CREATE TABLE quiet()")
	h.awaitLoaded(h.db)
	pgtest.Must(t, h.cluster.Followers()[0].PauseReplay(pgtest.Soon(t)))
	h.exec("CREATE TABLE first()")
	before := h.flushAndDecode()
	pgtest.Eventually(t, "the catalog is loaded", func() bool { return h.db.Catalog() != nil })
	if !h.db.Catalog().Has("first") {
		t.Error("the catalog came from the follower")
	}
	h.exec("INSERT INTO first DEFAULT VALUES")
	if got := h.changedSince(h.db, before, "quiet"); got != "quiet" {
		t.Error("a map was loaded from a follower that lacks the new table")
	}

	// A commit that waits for a synchronous standby is in the stream, but not in the leader's snapshots.
	pgtest.Must(t, h.cluster.Leader().Set(pgtest.Soon(t), "synchronous_standby_names", "absent"))
	h.exec("SET synchronous_commit = local")
	time.Sleep(200 * time.Millisecond) // until the checkpointer has read the setting
	waiting, done, generation := h.connect("postgres"), make(chan error), h.db.Generation()
	go func() { _, err := waiting.Exec(t.Context(), "CREATE TABLE second()"); done <- err }()
	pgtest.Eventually(t, "the stream shows the commit", func() bool { return h.db.Generation() != generation })
	time.Sleep(time.Second)
	if c := h.db.Catalog(); c != nil {
		t.Errorf("a catalog was accepted; it has the table: %v", c.Has("second"))
	}
	h.exec(fmt.Sprintf("SELECT pg_cancel_backend(%d)", waiting.PgConn().PID()))
	pgtest.Must(t, <-done)
	pgtest.Eventually(t, "the catalog is loaded", func() bool { return h.db.Catalog() != nil })
	if !h.db.Catalog().Has("second") {
		t.Error("the catalog lacks the table")
	}
}
