package scripted

import (
	"cmp"
	"encoding/hex"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
)

// script lists what the servers know. It has only what some test needs.
var script = slices.Concat(clientStatements, settingStatements, showStatements(), healthChecks, connectionQueries, catalogQueries)

// does is for a statement without rows.
func does(f func(b *backend, args []string)) runFunc {
	return func(b *backend, args []string) ([]row, error) {
		f(b, args)
		return nil, nil
	}
}

// computes is for a statement with one row.
func computes(f func(b *backend, args []string) row) runFunc {
	return func(b *backend, args []string) ([]row, error) { return []row{f(b, args)}, nil }
}

// returns is for a statement with constant rows.
func returns(rows ...row) runFunc {
	return func(*backend, []string) ([]row, error) { return rows, nil }
}

func columns(list string) []string { return strings.Split(list, ", ") }

// sleepSeconds is pg_sleep.
func (b *backend) sleepSeconds(seconds string) error {
	d, _ := time.ParseDuration(seconds + "s")
	return b.sleep(d, func() bool { return false })
}

var clientStatements = []*statement{
	{pattern: "BEGIN%", tag: "BEGIN", run: does(func(b *backend, args []string) {
		b.inBlock = true
		_, b.isolation, _ = strings.Cut(strings.ToLower(args[0]), "isolation level ")
	})},
	{pattern: "COMMIT", tag: "COMMIT", endsTxn: true, run: does(func(b *backend, _ []string) { b.endBlock(true) })},
	{pattern: "ROLLBACK", tag: "ROLLBACK", endsTxn: true, run: does(func(b *backend, _ []string) { b.endBlock(false) })},
	{pattern: "LISTEN news", tag: "LISTEN", run: does(func(b *backend, _ []string) { b.txn.listening = true })},
	{pattern: "SELECT #", columns: columns("?column? int4"), run: computes(func(_ *backend, args []string) row { return row{args[0]} })},
	{pattern: "SELECT 1/0", planError: &pgconn.PgError{Code: "22012", Message: "division by zero"}},
	{pattern: "SELECT pg_sleep(#)", columns: columns("pg_sleep void"), run: func(b *backend, args []string) ([]row, error) {
		return []row{{""}}, b.sleepSeconds(args[0])
	}},
	{pattern: "SELECT repeat('x', 100000) FROM generate_series(1, 30)", columns: columns("repeat text"), run: returns(slices.Repeat([]row{{strings.Repeat("x", 100000)}}, 30)...)},
	{pattern: "SELECT count(*) FROM t WHERE i = #", columns: columns("count int8"), run: computes(func(b *backend, args []string) row {
		all := slices.Clone(b.inserted)
		for _, c := range b.node.cluster.wal[:b.node.position()+1] {
			all = append(all, c.inserted...)
		}
		return row{len(slices.DeleteFunc(all, func(i string) bool { return i != args[0] }))}
	})},
	{pattern: "INSERT INTO t VALUES (#)", tag: "INSERT 0 1", writes: true, run: does(func(b *backend, args []string) { b.inserted = append(b.inserted, args[0]) })},
	{pattern: "INSERT INTO t SELECT # FROM pg_sleep(#)", tag: "INSERT 0 1", writes: true, run: func(b *backend, args []string) ([]row, error) {
		b.inserted = append(b.inserted, args[0])
		return nil, b.sleepSeconds(args[1])
	}},
}

// The servers store a setting as it is given, and do not act on it.
var settingStatements = []*statement{
	{pattern: "SET TRANSACTION ISOLATION LEVEL READ COMMITTED", tag: "SET", run: returns()},
	{pattern: "SET LOCAL %", tag: "SET", run: returns()},
	{pattern: "SET % TO '%'", tag: "SET", run: does(func(b *backend, args []string) { b.set(args[0], args[1]) })},
	{pattern: "RESET ALL", tag: "RESET", run: does(func(b *backend, _ []string) { b.txn.settings = b.defaults })},
	{pattern: "RESET SESSION AUTHORIZATION", tag: "RESET", run: returns()},
	{pattern: "RESET %", tag: "RESET", run: does(func(b *backend, args []string) { b.set(args[0], b.defaults[unquote(args[0])]) })},
	{pattern: "SHOW lsnproxy.node", tag: "SHOW", columns: columns("lsnproxy.node text"), run: returns(row{""})},
	{pattern: "SHOW transaction_isolation", tag: "SHOW", columns: columns("transaction_isolation text"), run: computes(func(b *backend, _ []string) row {
		return row{cmp.Or(b.isolation, "read committed")}
	})},
	{ // the trial of a startup setting
		pattern: "SELECT pg_catalog.set_config('%', pg_catalog.convert_from(pg_catalog.decode('%', 'hex'), %) IS NULL", columns: columns("?column? bool"),
		run: computes(func(b *backend, args []string) row {
			value, _ := hex.DecodeString(args[1])
			b.set(args[0], string(value))
			return row{false}
		}),
	},
	{ // and its result
		pattern: "SELECT pg_catalog.concat_ws(' ', '=' %current_setting('%'), %", columns: columns("concat_ws text"),
		run: computes(func(b *backend, args []string) row { return row{fmt.Sprintf("=%x", b.txn.settings[args[1]])} }),
	},
	{ // the value of one setting after SET
		pattern: "SELECT r FROM (%unnest('{%}'::%", columns: columns("r text"),
		run: computes(func(b *backend, args []string) row {
			return row{fmt.Sprintf(" %s=%x", args[1], b.txn.settings[args[1]])}
		}),
	},
}

var reportedSettings = strings.Fields(`application_name client_encoding DateStyle default_transaction_read_only in_hot_standby integer_datetimes
	IntervalStyle is_superuser server_encoding server_version session_authorization standard_conforming_strings TimeZone`)

// shownSettings has the defaults of the settings that the proxy queries with SHOW.
var shownSettings = map[string]string{
	"array_nulls": "on", "backslash_quote": "safe_encoding", "bytea_output": "hex", "client_min_messages": "notice",
	"default_text_search_config": "pg_catalog.english", "default_transaction_isolation": "read committed", "extra_float_digits": "1",
	"idle_in_transaction_session_timeout": "0", "idle_session_timeout": "0", "lc_monetary": "C", "lc_numeric": "C", "lc_time": "C",
	"quote_all_identifiers": "off", "role": "none", "row_security": "on", "search_path": `"$user", public`, "server_version_num": "140000",
	"timezone_abbreviations": "Default", "transform_null_equals": "off", "xmlbinary": "base64", "xmloption": "content",
}

// dependsOnHost reports whether a setting's default comes from the server's version or its host.
func dependsOnHost(name string) bool {
	return name == "TimeZone" || strings.HasPrefix(name, "server_version")
}

func (n *Node) defaultSettings() map[string]string {
	settings := map[string]string{
		"client_encoding": "UTF8", "DateStyle": "ISO, MDY", "default_transaction_read_only": "off", "in_hot_standby": "off",
		"integer_datetimes": "on", "IntervalStyle": "postgres", "is_superuser": "on", "server_encoding": "UTF8", "server_version": "14.0",
		"session_authorization": "postgres", "standard_conforming_strings": "on", "TimeZone": "UTC", "statement_timeout": "0",
	}
	if n.isFollower() {
		settings["in_hot_standby"] = "on"
	}
	maps.Copy(settings, shownSettings)
	return settings
}

func showStatements() (statements []*statement) {
	for name := range shownSettings {
		column := name + " text"
		if dependsOnHost(name) {
			column += "~"
		}
		statements = append(statements, &statement{
			pattern: "SHOW " + name, tag: "SHOW", columns: columns(column),
			run: computes(func(b *backend, _ []string) row { return row{b.txn.settings[name]} }),
		})
	}
	return statements
}

const systemID = 7000

// identity returns the postmaster's start time in hexadecimal, and the port.
func (n *Node) identity() row {
	return row{fmt.Sprintf("%016x", n.startedAt.Sub(time.Date(2000, 1, 1, 0, 0, 0, 0, time.UTC)).Microseconds()), n.port}
}

// replayLSN is pg_last_wal_replay_lsn.
func (n *Node) replayLSN() any {
	if !n.isFollower() {
		return nil
	}
	return lsnAfter(n.position())
}

// healthChecks are the queries of package lagwatch.
var healthChecks = []*statement{
	{
		pattern: "SELECT system_identifier, bytes_per_wal_segment, %",
		columns: columns("system_identifier int8~, bytes_per_wal_segment int4, wal_block_size int4, pg_has_role bool, ?column? bool~, encode text~, current_setting text~"),
		run: computes(func(b *backend, _ []string) row {
			return append(row{systemID, 16 << 20, 8192, true, false}, b.node.identity()...)
		}),
	},
	{pattern: "SELECT (checkpoint_lsn - '0/0')::bigint %", columns: columns("int8 int8~"), run: computes(func(b *backend, _ []string) row {
		return row{lsnAfter(b.node.checkpoint).bytes()}
	})},
	{
		pattern: "SELECT follower,%",
		columns: columns("follower bool, case pg_lsn~, case pg_lsn~, case int4, pg_current_snapshot pg_snapshot~, ?column? bool, case bool, ?column? bool"),
		run: computes(func(b *backend, _ []string) row {
			n := b.node
			return row{n.isFollower(), lsnAfter(n.position()), lsnAfter(len(n.cluster.wal) - 1), int32(1), snapshotAfter(n.position()), n.isStreaming(), false, n.isStreaming()}
		}),
	},
	{
		pattern: "SELECT pg_current_wal_insert_lsn(), pg_current_wal_flush_lsn(), pg_current_snapshot()",
		columns: columns("pg_current_wal_insert_lsn pg_lsn~, pg_current_wal_flush_lsn pg_lsn~, pg_current_snapshot pg_snapshot~"),
		run: computes(func(b *backend, _ []string) row {
			return row{lsnAfter(b.node.position()), lsnAfter(b.node.position()), snapshotAfter(b.node.position())}
		}),
	},
	{ // the monitor connections of all proxies; PostgreSQL may still list one that has just closed
		pattern: "SELECT pid = pg_catalog.pg_backend_pid(), %", columns: columns("?column? bool, concat text~"), partial: true,
		run: func(b *backend, _ []string) (rows []row, _ error) {
			for _, other := range b.node.backends {
				if strings.HasPrefix(other.defaults["application_name"], "lsnproxy-watch") {
					rows = append(rows, row{other == b, fmt.Sprint(other.pid, " 0")})
				}
			}
			return rows, nil
		},
	},
	{pattern: "SELECT WHERE CASE WHEN pg_catalog.pg_has_role('pg_read_all_settings', %", columns: []string{}, run: returns()},
	{ // pg_stat_replication, which the proxy only displays
		pattern: "SELECT application_name, COALESCE(host(client_addr), ''),%", partial: true, run: returns(),
		columns: columns("application_name text, coalesce text" + strings.Repeat(", pg_wal_lsn_diff numeric, extract numeric", 3)),
	},
	{pattern: "SELECT current_setting('hot_standby_feedback') = 'on' OR %", columns: columns("?column? bool"), run: returns(row{false})},
	{ // the last message from the leader, which sends no keepalives
		pattern: "SELECT sender_host, sender_port, %",
		columns: columns("sender_host text~, sender_port int4~, latest_end_lsn pg_lsn~, last_msg_send_time timestamptz~, extract numeric~, ?column? bool~"),
		run: func(b *backend, _ []string) ([]row, error) {
			c := b.node.cluster
			if last := len(c.wal) - 1; b.node.isStreaming() {
				return []row{{host, c.Leader().port, lsnAfter(last), c.wal[last].at, fmt.Sprintf("%.6f", time.Since(c.wal[last].at).Seconds()), true}}, nil
			}
			return nil, nil
		},
	},
	{ // for the timeline of a follower that does not stream
		pattern: "IDENTIFY_SYSTEM", tag: "IDENTIFY_SYSTEM", columns: columns("systemid text~, timeline int4, xlogpos text~, dbname text"),
		run: computes(func(b *backend, _ []string) row { return row{systemID, 1, lsnAfter(b.node.position()), "postgres"} }),
	},
	{pattern: "SELECT bit_xor(hashnameextended(datname, oid::int8)) FROM pg_database", columns: columns("bit_xor int8~"), run: returns(row{1})},
	{pattern: "SELECT datname, oid FROM pg_database %", columns: columns("datname name, oid oid~"), partial: true, run: returns(row{"postgres", 5})},
	{ // the last column says that the role may not open the WAL stream
		pattern: "SELECT current_setting('max_wal_senders'),%", run: returns(row{10, 0, 0, 0, 0}),
		columns: columns("current_setting text~, count int8, count int8~, count int8, int4 int4~"),
	},
}

// connectionQueries are those of logins, new connections and sessions.
var connectionQueries = []*statement{
	{
		pattern: "SELECT pg_catalog.encode(pg_catalog.timestamptz_send(pg_catalog.pg_postmaster_start_time()), 'hex'), %",
		columns: columns("encode text~, current_setting text~"), run: computes(func(b *backend, _ []string) row { return b.node.identity() }),
	},
	{
		pattern: "SELECT pg_catalog.pg_relation_filepath('1259'::%", columns: columns("pg_relation_filepath text~, pg_is_in_recovery bool"),
		run: computes(func(b *backend, _ []string) row { return row{"base/5/1259", b.node.isFollower()} }),
	},
	{pattern: "SELECT to_regclass('pg_parameter_acl') IS NOT NULL, %", columns: columns("?column? bool~, ?column? bool"), run: returns(row{false, true})},
	{pattern: "SELECT NOT EXISTS (SELECT FROM pg_hba_file_rules %", columns: columns("?column? bool"), run: returns(row{true})},
	{pattern: "PREPARE account(int, name, name) AS %", tag: "PREPARE", run: returns()},
	{
		pattern: "EXECUTE account(#, 'postgres', 'postgres')",
		columns: columns("?column? int4, ?column? bool, dathasloginevt bool, concat_ws text~, pg_postmaster_start_time text~, pg_conf_load_time text~, sha256 bytea~"),
		run: computes(func(b *backend, args []string) row {
			loaded, started := b.node.startedAt.String(), ""
			if !b.node.isFollower() {
				started = loaded
			}
			return row{args[0], true, false, "10", started, loaded, `\x00`}
		}),
	},
	{ // the state that pins a session
		pattern: "SELECT '' OPERATOR(pg_catalog.||) CASE WHEN EXISTS (SELECT FROM pg_catalog.pg_prepared_statements %", columns: columns("?column? text"),
		run: computes(func(b *backend, _ []string) row {
			if b.txn.listening {
				return row{"nynnn"}
			}
			return row{"nnnnn"}
		}),
	},
}

var catalogQueries = []*statement{
	{
		pattern: "SELECT pg_catalog.pg_last_wal_replay_lsn(), datistemplate, %", columns: columns("pg_last_wal_replay_lsn pg_lsn~, datistemplate bool, pg_relation_size int8~"),
		run: computes(func(b *backend, _ []string) row { return row{b.node.replayLSN(), false, 114688} }),
	},
	{ // While this result stays the same, the process skips the next query, even in another test.
		pattern: "SELECT pg_catalog.version(), c.relname, %", columns: columns("version text~, relname name, xmin xid~, pg_column_size int4~"), partial: true,
		run: computes(func(*backend, []string) row { return row{"PostgreSQL 14.0", "pg_roles", rand.Uint32(), 1} }),
	},
	{pattern: "SELECT 'view', relname::%", columns: columns("?column? text, relname text, ?column? text, ?column? text, coalesce text"), partial: true, run: returns()},
	{
		pattern: "-- The common table expressions that all catalog queries share%", partial: true,
		columns: columns("what text, name text, mark text, detail text, text text"),
		run: returns(
			row{"relation", "t", "", "", ""},
			row{"keyword", "values", "", "", ""},
			row{"operator", "=", "i", "", "grammar"},
			row{"operator", "*", "i", "", ""},
			row{"operator", "/", "i", "", ""},
			row{"function", "count", "i", "b", ""},
			row{"function", "generate_series", "i", "b", ""},
			row{"function", "pg_sleep", "v", "bu", ""},
			row{"function", "repeat", "i", "b", ""},
		),
	},
}

// functions are those that the proxy calls with FunctionCall, by OID.
var functions = map[uint32]*statement{
	2852: {pattern: "pg_current_wal_insert_lsn", run: computes(func(b *backend, _ []string) row { return row{lsnAfter(b.node.position())} })},
	3821: {pattern: "pg_last_wal_replay_lsn", run: computes(func(b *backend, _ []string) row { return row{b.node.replayLSN()} })},
	5061: {pattern: "pg_current_snapshot", run: computes(func(b *backend, _ []string) row { return row{snapshotAfter(b.node.position())} })},
}
