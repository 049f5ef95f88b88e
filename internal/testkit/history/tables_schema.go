package history

import (
	"fmt"
	"strings"
)

// The tables of RunTables. Each has one row per client, which holds the sequence
// number of that client's last write to it.
const (
	tableHot        = "hot"
	tableQuiet      = "quiet"
	tableOther      = "other"
	tableAppended   = "appended"   // one row per write
	tableAudit      = "audit"      // written by a trigger
	tableCascaded   = "cascaded"   // written by a foreign key
	tableChild      = "heir"       // inherits from ancestor
	tablePartition1 = "partition1" // periodically replaced by a copy
	tablePartition2 = "partition2" // a partition of a partition
	tableTruncated  = "truncated"
	tableRenamed    = "renamed"  // the name alternates between two tables
	tableSwitched   = "switched" // a view that alternates between two tables
	tableRefreshed  = "refreshed"
)

// tablesSchema returns the statements that create the tables in an empty database.
func tablesSchema(clients int) string {
	var b strings.Builder
	rows := fmt.Sprintf("SELECT writer::int8, 0::int8 AS seq FROM generate_series(0, %d) writer", clients-1)
	for _, name := range []string{
		tableHot, tableQuiet, tableOther, tableAppended, tableAudit, tableCascaded, tableChild, tableTruncated, tableRenamed,
		"audited", "referenced", "spare", "side1", "side2", "refresh_source",
	} {
		fmt.Fprintf(&b, "CREATE TABLE %s AS %s;\n", name, rows)
	}
	fmt.Fprintf(&b, `
		CREATE TABLE journal (writer int8, seq int8);
		CREATE FUNCTION write_audit() RETURNS trigger LANGUAGE plpgsql AS
			'BEGIN UPDATE audit SET seq = new.seq WHERE writer = new.writer; RETURN new; END';
		CREATE TRIGGER write_audit AFTER UPDATE ON audited FOR EACH ROW EXECUTE FUNCTION write_audit();
		ALTER TABLE referenced ADD PRIMARY KEY (writer, seq);
		ALTER TABLE cascaded ADD FOREIGN KEY (writer, seq) REFERENCES referenced ON UPDATE CASCADE;
		CREATE TABLE ancestor (LIKE heir);
		ALTER TABLE heir INHERIT ancestor;
		CREATE TABLE partitioned (part int, writer int8, seq int8) PARTITION BY LIST (part);
		CREATE TABLE partition1 PARTITION OF partitioned FOR VALUES IN (1);
		CREATE TABLE subpartitioned PARTITION OF partitioned FOR VALUES IN (2) PARTITION BY LIST (part);
		CREATE TABLE partition2 PARTITION OF subpartitioned DEFAULT;
		INSERT INTO partitioned SELECT part, r.* FROM generate_series(1, 2) part, (%s) r;
		CREATE VIEW switched AS SELECT * FROM side1;
		CREATE MATERIALIZED VIEW refreshed AS SELECT * FROM refresh_source;
		CREATE UNIQUE INDEX ON refreshed (writer);
		CREATE VIEW quiet_view AS SELECT * FROM quiet;
		CREATE VIEW nested_view AS SELECT writer, q.seq AS quiet, a.seq AS audit FROM quiet_view q JOIN audit a USING (writer);
		CREATE FUNCTION read_other() RETURNS SETOF other STABLE LANGUAGE sql AS 'SELECT * FROM other';
		CREATE VIEW function_view AS SELECT * FROM read_other();
		CREATE FUNCTION write_dynamic(name text, writer int8, seq int8) RETURNS void LANGUAGE plpgsql AS
			'BEGIN EXECUTE format(''UPDATE %%I SET seq = greatest(seq, %%s) WHERE writer = %%s'', name, seq, writer); END'`, rows)
	return b.String()
}

// tableQuery is a read that returns the writer and one sequence number for each table.
type tableQuery struct {
	sql    string
	tables []string
}

var tableQueries = []tableQuery{
	{"SELECT * FROM hot", []string{tableHot}},
	{"SELECT * FROM quiet", []string{tableQuiet}},
	{`SELECT * FROM public."other"`, []string{tableOther}},
	{"SELECT writer, max(seq) FROM appended GROUP BY writer", []string{tableAppended}},
	{"SELECT * FROM audit", []string{tableAudit}},
	{"TABLE cascaded", []string{tableCascaded}},
	{"SELECT * FROM ancestor", []string{tableChild}},
	{"SELECT writer, seq FROM partitioned WHERE part = 1", []string{tablePartition1}},
	{"SELECT writer, seq FROM partitioned WHERE part = 2", []string{tablePartition2}},
	{"SELECT writer, seq FROM partition2", []string{tablePartition2}},
	{"SELECT * FROM truncated", []string{tableTruncated}},
	{"SELECT * FROM renamed", []string{tableRenamed}},
	{"SELECT * FROM switched", []string{tableSwitched}},
	{"SELECT * FROM refreshed", []string{tableRefreshed}},
	{"SELECT * FROM quiet_view", []string{tableQuiet}},
	{"SELECT * FROM nested_view", []string{tableQuiet, tableAudit}},
	{"SELECT * FROM read_other()", []string{tableOther}},
	{"SELECT * FROM function_view", []string{tableOther}},
	{"SELECT * FROM quiet JOIN hot USING (writer)", []string{tableQuiet, tableHot}},
	{"SELECT q.writer, q.seq, o.seq FROM quiet q, other o WHERE q.writer = o.writer", []string{tableQuiet, tableOther}},
	{"SELECT writer, seq, (SELECT seq FROM cascaded c WHERE c.writer = h.writer) FROM heir h", []string{tableChild, tableCascaded}},
	{"WITH quiet AS (SELECT * FROM audit) SELECT * FROM quiet JOIN (TABLE other) o USING (writer)", []string{tableAudit, tableOther}},
}

// tableUpdate is a write of the sequence number $2 by the client $1.
type tableUpdate struct {
	sql   string
	table string // the table in which reads see the write
}

// updateTable returns an UPDATE that sets the client's sequence number. It never lowers the number,
// because a write whose connection was lost can commit after the client's next write.
func updateTable(relation string) string {
	return "UPDATE " + relation + " SET seq = greatest(seq, $2) WHERE writer = $1"
}

// journalInsert is part of every write. The journal tells afterwards which writes
// committed and survived all failovers.
const journalInsert = "INSERT INTO journal VALUES ($1, $2)"

var hotUpdate = tableUpdate{updateTable("hot"), tableHot}

var quietUpdates = []tableUpdate{
	{updateTable("quiet"), tableQuiet},
	{updateTable("quiet_view"), tableQuiet},
	{"SELECT write_dynamic('other', $1, $2)", tableOther},
	{"INSERT INTO appended VALUES ($1, $2)", tableAppended},
	{updateTable("audited"), tableAudit},
	{updateTable("referenced"), tableCascaded},
	{updateTable("heir"), tableChild},
	{updateTable("partition1"), tablePartition1},
	{updateTable("partitioned") + " AND part = 2", tablePartition2},
	{updateTable("truncated"), tableTruncated},
	{updateTable("renamed"), tableRenamed},
	{updateTable("switched"), tableSwitched},
}

// ddlUpdates first change a table's definition or file while keeping its rows, and then write to
// the table. Each runs as one transaction in a simple query.
var ddlUpdates = []tableUpdate{
	{`DO 'DECLARE saved truncated[]; BEGIN
		LOCK truncated; SELECT array_agg(t) INTO saved FROM truncated t;
		TRUNCATE truncated; INSERT INTO truncated SELECT * FROM unnest(saved); END';` + updateTable("truncated"), tableTruncated},
	{`LOCK renamed, spare; DELETE FROM spare; INSERT INTO spare TABLE renamed;
		ALTER TABLE renamed RENAME TO swap; ALTER TABLE spare RENAME TO renamed; ALTER TABLE swap RENAME TO spare;` + updateTable("renamed"), tableRenamed},
	{`LOCK switched; DO 'DECLARE side text := CASE WHEN pg_get_viewdef(''switched'') LIKE ''%side1%'' THEN ''side2'' ELSE ''side1'' END; BEGIN
		EXECUTE format(''DELETE FROM %I; INSERT INTO %I TABLE switched'', side, side);
		EXECUTE format(''CREATE OR REPLACE VIEW switched AS SELECT * FROM %I'', side); END';` + updateTable("switched"), tableSwitched},
	{`LOCK partitioned; CREATE TABLE copied AS TABLE partition1; DROP TABLE partition1; ALTER TABLE copied RENAME TO partition1;
		ALTER TABLE partitioned ATTACH PARTITION partition1 FOR VALUES IN (1);` + updateTable("partition1"), tablePartition1},
	{"LOCK refresh_source;" + updateTable("refresh_source") + "; REFRESH MATERIALIZED VIEW refreshed", tableRefreshed},
	{"LOCK refresh_source;" + updateTable("refresh_source") + "; REFRESH MATERIALIZED VIEW CONCURRENTLY refreshed", tableRefreshed},
	{"CREATE TEMP TABLE scratch (id int) ON COMMIT DROP;" + updateTable("quiet"), tableQuiet},
}

// maintenanceCommands change files or statistics, but no query result.
var maintenanceCommands = []string{"VACUUM FULL quiet", "VACUUM FULL partition2", "ANALYZE hot, other", "VACUUM hot"}
