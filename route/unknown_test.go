package route

import (
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"
)

// testUnrecognized checks that a table is never missing from the footprint of a read because the
// classifier does not recognize a name, or cannot see the code behind it.
func testUnrecognized(t *testing.T, conn *pgconn.PgConn) {
	long, wide := strings.Repeat("f", 63), strings.Repeat("é", 31)
	mustQuery(t, conn, strings.NewReplacer("LONG", long, "WIDE", wide).Replace(`BEGIN; SET LOCAL jit = off;
		CREATE TABLE hidden AS SELECT 1 AS i; CREATE TABLE named AS SELECT 1 AS i;
		CREATE FUNCTION LONG(int) RETURNS int STABLE LANGUAGE sql AS 'SELECT i FROM hidden';
		CREATE FUNCTION WIDE(named) RETURNS int STABLE LANGUAGE sql AS 'SELECT i FROM hidden';
		CREATE DOMAIN LONG_d AS int CHECK (LONG(VALUE) > 0);
		CREATE DOMAIN "é" AS int CHECK (LONG(VALUE) > 0);
		CREATE FUNCTION calls_long() RETURNS int STABLE LANGUAGE sql AS 'SELECT LONG_and_more(1)';
		CREATE FUNCTION calls_quoted() RETURNS int STABLE LANGUAGE sql AS 'SELECT "LONG""more"(1)';
		CREATE FUNCTION calls_wide() RETURNS int STABLE LANGUAGE sql AS 'SELECT WIDEéé(NULL)';
		CREATE FUNCTION calls_escaped() RETURNS int STABLE LANGUAGE sql AS 'SELECT U&"c\0061lls_long"()';
		SET LOCAL check_function_bodies = off;
		CREATE FUNCTION old_strings() RETURNS text STABLE LANGUAGE sql AS $$ SELECT '\'' || i FROM hidden --'
		$$;
		CREATE FUNCTION in_c(text, text) RETURNS real IMMUTABLE LANGUAGE c AS '$libdir/pg_trgm', 'similarity';
		CREATE OPERATOR <%%> (LEFTARG = text, RIGHTARG = text, FUNCTION = in_c);
		CREATE FUNCTION step(text, text) RETURNS text IMMUTABLE STRICT LANGUAGE c AS '$libdir/citext', 'citext_larger';
		CREATE AGGREGATE over_c(text) (SFUNC = step, STYPE = text);
		CREATE AGGREGATE over_builtin(int) (SFUNC = int4pl, STYPE = int);
		CREATE FUNCTION renamed(oid) RETURNS bytea IMMUTABLE LANGUAGE internal AS 'be_lo_get';
		CREATE OPERATOR <##> (LEFTARG = oid, RIGHTARG = name, FUNCTION = obj_description);
		CREATE TYPE span AS RANGE (SUBTYPE = int);
		CREATE TYPE opaque_type;
		CREATE FUNCTION opaque_in(cstring) RETURNS opaque_type IMMUTABLE STRICT LANGUAGE c AS '$libdir/ltree', 'ltree_in';
		CREATE FUNCTION opaque_out(opaque_type) RETURNS cstring IMMUTABLE STRICT LANGUAGE c AS '$libdir/ltree', 'ltree_out';
		CREATE TYPE opaque_type (INPUT = opaque_in, OUTPUT = opaque_out);
		CREATE TABLE has_opaque (v opaque_type);
		CREATE FUNCTION vol_pure(int) RETURNS int LANGUAGE sql AS 'SELECT $1';
		CREATE FUNCTION vol_reads() RETURNS int LANGUAGE sql AS 'SELECT calls_long()';
		CREATE FUNCTION vol_blob() RETURNS bytea LANGUAGE sql AS 'SELECT loread(0, 1)';
		CREATE FUNCTION vol_xml() RETURNS xml LANGUAGE sql AS 'SELECT table_to_xml(1259, true, true, '''')';
		CREATE FUNCTION vol_executes(text) RETURNS void LANGUAGE plpgsql AS 'BEGIN EXECUTE $1; END';
		CREATE FUNCTION vol_c(text, text) RETURNS real LANGUAGE c AS '$libdir/pg_trgm', 'similarity';
		CREATE FUNCTION xml_of(named) RETURNS xml LANGUAGE sql AS 'SELECT table_to_xml(1259, true, true, '''')';
		CREATE FUNCTION vol_field(named) RETURNS xml LANGUAGE sql AS 'SELECT ($1).xml_of';
		CREATE VIEW vol_view AS SELECT vol_pure(vol_reads())`))
	defer mustQuery(t, conn, "ROLLBACK")
	for _, c := range loadCatalogs(t, conn, "named", "has_opaque", "vol_view") {
		for _, sql := range []string{
			"SELECT calls_long()", "SELECT calls_quoted()", "SELECT calls_wide()", "SELECT calls_escaped()", "SELECT old_strings()",
			"SELECT " + long + "x(1)", "SELECT (1)." + long + "x", "SELECT n." + wide + "éé FROM named n", "SELECT 1::" + long + "x",
			"SELECT 1::\xe9", "SELECT in_c('a', 'b')", "SELECT 'a' <%%> 'b'", "SELECT over_c('a')", "SELECT renamed(1)",
			"SELECT 1 <##> 'pg_class'", "SELECT 'a'::opaque_type", "TABLE has_opaque",
			"SELECT vol_reads()", "SELECT vol_blob()", "SELECT vol_xml()", "SELECT vol_executes('')", "SELECT vol_c('a', 'b')", "TABLE vol_view",
			"SELECT vol_field(n) FROM named n", "SELECT vol_pure(missing())", "SELECT vol_pure(1) FROM pg_temp.named", "SELECT loread(0, 1)", "DECLARE c CURSOR FOR SELECT vol_reads()",
		} {
			if got := Classify([]byte(sql), true, c); got.Footprint.Known {
				t.Errorf("%s: %+v", sql, got)
			}
		}
		for _, sql := range []string{"SELECT vol_pure(i) FROM named", "DECLARE c CURSOR FOR SELECT vol_pure(i) FROM named"} {
			if got := Classify([]byte(sql), true, c); got.Kind == Read || got.Footprint != footprintOf("named") {
				t.Errorf("%s: %+v", sql, got)
			}
		}
		for _, sql := range []string{"SELECT over_builtin(i), span(1, 2), n.ü FROM named n", "SELECT i AS x" + long + " FROM named"} {
			if got := Classify([]byte(sql), true, c); got.Kind != Read || got.Footprint != footprintOf("named") {
				t.Errorf("%s: %+v", sql, got)
			}
		}
	}
}

func TestLongTableName(t *testing.T) {
	name := strings.Repeat("t", 63)
	c, err := NewCatalog([][]string{{"relation", name, "", "", ""}})
	if err != nil {
		t.Fatal(err)
	}
	if got := Classify([]byte("TABLE "+name+"_more"), true, c); got.Kind != Read || got.Footprint != footprintOf(name) {
		t.Errorf("%+v", got)
	}
}

func TestExtensionFunctionsThatReadTables(t *testing.T) {
	for name, known := range map[string]bool{"standardize_address": false, "st_mapalgebra": false, "st_area": true} {
		c, err := NewCatalog([][]string{{"function", name, "i", "x", ""}})
		if err != nil {
			t.Fatal(err)
		}
		if got := Classify([]byte("SELECT "+name+"()"), true, c); got.Kind != Read || got.Footprint.Known != known {
			t.Errorf("%s: %+v", name, got)
		}
	}
}
