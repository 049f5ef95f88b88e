package route

import (
	_ "embed"
	"strings"
)

// effect describes the consequences of using a function, relation, operator or type in a statement:
// whether the statement may still run on a follower, and which session state it leaves. The zero
// value sends the statement to the leader; a harmless object has the value noEffect.
type effect struct {
	reason   Reason
	pin      Pin
	frees    Pin
	arg      argRule
	schema   bool // may change the Catalog
	prepared bool // the object refers to prepared statements by name
	currval  bool // calls currval or lastval
	uses     txnUse
	nextval  bool   // may call nextval
	sets     string // settings that may be changed, separated by spaces
	reads    string // custom settings that are read, separated by spaces
	defaults bool   // may change the default settings of later sessions
	signals  bool   // may cancel or terminate other sessions

	// pins that apply only to roles that can use one of the schemas; see scope.go
	scopedPin Pin
	schemas   string

	// settings that may be reset; see Class.Resets
	resets string

	// the settings are too many to list, so the object counts as running dynamic SQL
	manySettings bool

	userCode     bool // may run user-defined code
	lasting      bool // may leave state in the server process that no reset removes
	dynamic      bool // may run SQL that is computed at run time
	temporary    bool // may create a temporary object
	unreplicated bool // may read a sequence or an unlogged table
	locks        bool // may take an advisory lock
	hiddenReads  bool // may read tables that the statement does not name
	writeNextval bool // a write to the relation may call nextval
	constants    bool // may change one of ConstantSettings for the transaction
}

// txnUse is a set of the ways in which an object depends on the transaction that uses it.
type txnUse uint8

const (
	usesTime        txnUse = 1 << iota // see Class.Timed
	usesModes                          // see Class.ReadsModes
	opensCursor                        // see Class.Opens
	exportsSnapshot                    // see Class.ExportsSnapshot
)

// addUses sets the fields of the class that stand for u.
func (c *Class) addUses(u txnUse) {
	c.Timed = c.Timed || u&usesTime != 0
	c.ReadsModes = c.ReadsModes || u&usesModes != 0
	c.Opens = c.Opens || u&opensCursor != 0
	c.ExportsSnapshot = c.ExportsSnapshot || u&exportsSnapshot != 0
}

// uses is the reverse of addUses.
func (c *Class) uses() (u txnUse) {
	for i, has := range [...]bool{c.Timed, c.ReadsModes, c.Opens, c.ExportsSnapshot} {
		if has {
			u |= 1 << i
		}
	}
	return u
}

// argRule marks the functions whose side effects depend on their arguments: set_config and
// current_setting.
type argRule uint8

const (
	argNone  argRule = iota
	argLocal         // set_config: argument 1 names the setting, and the change is local if argument 3 is TRUE
	// current_setting: may run on a follower if the setting is a custom one, or has the same value
	// on all servers
	argSetting
)

var (
	noEffect    = effect{reason: ReasonRead}
	hiddenReads = effect{reason: ReasonRead, hiddenReads: true}
)

// merge returns the union of the side effects in e and o. If both require the leader, the result
// has e's reason.
func (e effect) merge(o effect) effect {
	if e.reason == ReasonRead {
		e.reason = o.reason
	}
	e.pin |= o.pin
	e.frees |= o.frees
	e.scopedPin, e.schemas = e.scopedPin|o.scopedPin, unionOfSchemas(e.schemas, o.schemas)
	if e.arg == argNone {
		e.arg = o.arg
	}
	e.schema = e.schema || o.schema
	e.prepared = e.prepared || o.prepared
	e.currval = e.currval || o.currval
	e.nextval = e.nextval || o.nextval
	e.writeNextval = e.writeNextval || o.writeNextval
	e.uses |= o.uses
	e.defaults = e.defaults || o.defaults
	e.signals = e.signals || o.signals
	e.userCode = e.userCode || o.userCode
	e.lasting = e.lasting || o.lasting
	e.dynamic = e.dynamic || o.dynamic
	e.temporary = e.temporary || o.temporary
	e.unreplicated = e.unreplicated || o.unreplicated
	e.locks = e.locks || o.locks
	e.hiddenReads = e.hiddenReads || o.hiddenReads
	e.constants = e.constants || o.constants
	e.resets = unionOfResets(e.resets, o.resets)
	if e.manySettings = e.manySettings || o.manySettings; !e.manySettings {
		e.sets, e.reads = Union(e.sets, o.sets), Union(e.reads, o.reads)
	}
	if e.manySettings || len(e.sets) > MaxSettingsLen || len(e.reads) > MaxSettingsLen {
		e.manySettings, e.sets, e.reads, e.dynamic, e.userCode = true, "", "", true, true
		if e.reason == ReasonRead {
			e.reason = ReasonSessionState
		}
	}
	return e
}

// forIsolation returns the part of e that decides whether the next client may use the connection.
func (e effect) forIsolation() effect {
	return effect{reason: ReasonRead, userCode: e.userCode, lasting: e.lasting}
}

// mergeCost returns the cost of e.merge(o) in copied bytes.
func (e *effect) mergeCost(o effect) int {
	return mergeCost(e.sets, o.sets) + mergeCost(e.resets, o.resets) + mergeCost(e.reads, o.reads) + mergeCost(e.schemas, o.schemas)
}

// effectOverride returns the hard-coded side effects of a function for which the volatility in
// pg_proc is not enough to route it, and false for other functions. It matches by name, in any
// schema.
func effectOverride(name string) (effect, bool) {
	if e, ok := specialFunctions[name]; ok {
		return e, true
	}
	// Each server has its own cumulative statistics.
	if strings.HasPrefix(name, "pg_stat_") {
		return effect{reason: ReasonNodeSpecific}, true
	}
	return effect{}, false
}

var specialFunctions = newEffectTable(map[effect]string{
	{reason: ReasonVolatile, nextval: true}: `nextval setval`,

	{reason: ReasonVolatile, uses: exportsSnapshot}: `pg_export_snapshot`,
	// These are marked STABLE, but assign a transaction ID.
	{reason: ReasonVolatile}: `txid_current pg_current_xact_id`,

	// These are marked STABLE or IMMUTABLE, but their result is specific to one server: its
	// address, files, configuration, snapshots or slots. The pg_walfile_name functions refuse to
	// run on a follower.
	{reason: ReasonNodeSpecific}: `inet_server_addr inet_server_port inet_client_addr inet_client_port
		pg_postmaster_start_time pg_conf_load_time pg_backup_start_time version pg_config pg_show_all_settings
		pg_current_snapshot txid_current_snapshot pg_get_replication_slots pg_is_in_recovery
		pg_current_wal_lsn pg_current_wal_insert_lsn pg_current_wal_flush_lsn pg_last_wal_receive_lsn
		pg_last_wal_replay_lsn pg_last_xact_replay_timestamp pg_lock_status pg_prepared_xact
		pg_available_extensions pg_available_extension_versions pg_extension_update_paths
		pg_timezone_names pg_timezone_abbrevs pg_timezone_abbrevs_abbrevs pg_timezone_abbrevs_zone
		pg_tablespace_location pg_walfile_name pg_walfile_name_offset pg_get_wait_events
		pg_get_loaded_modules pg_numa_available unicode_version icu_unicode_version
		postgres_fdw_get_connections`,
	// These read the state of a sequence, which a follower has only approximately.
	{reason: ReasonNodeSpecific, unreplicated: true}: `pg_get_sequence_data pg_sequence_read_tuple`,
	{reason: ReasonVolatile, unreplicated: true}:     `pg_sequence_last_value`,

	// These use the state of the server session.
	{reason: ReasonSessionState}: `pg_cursor pg_listening_channels
		txid_current_if_assigned pg_current_xact_id_if_assigned`,
	{reason: ReasonSessionState, prepared: true}:  `pg_prepared_statement`,
	{reason: ReasonSessionState, currval: true}:   `currval lastval`,
	{reason: ReasonSessionState, pin: PinSetting}: `setseed set_limit`,
	// DISCARD ALL does not end the session's replication origin.
	{reason: ReasonSessionState, pin: PinSetting, lasting: true}: `pg_replication_origin_session_setup`,
	// The client will use the process ID on the server that returned it.
	{reason: ReasonSessionState, pin: PinIdentity}: `pg_backend_pid`,
	// dblink's connections live in the session that opened them.
	// So do a backup, and a replication slot if it is temporary.
	{reason: ReasonSessionState, pin: PinBackend, lasting: true}: `dblink_connect dblink_connect_u pg_backup_start pg_start_backup
		pg_create_physical_replication_slot pg_create_logical_replication_slot
		pg_copy_physical_replication_slot pg_copy_logical_replication_slot`,
	// Before PostgreSQL 18 this sets a C variable, although it is marked IMMUTABLE.
	{reason: ReasonSessionState, pin: PinLibrary, lasting: true}: `isn_weak`,
	// The effect of set_config depends on its arguments.
	{reason: ReasonSessionState, arg: argLocal}: `set_config`,
	{reason: ReasonVolatile, defaults: true}:    `pg_reload_conf`,
	{reason: ReasonVolatile, signals: true}:     `pg_cancel_backend pg_terminate_backend`,
	{reason: ReasonRead, arg: argSetting}:       `current_setting`,

	// Advisory locks are taken on one server.
	{reason: ReasonLocking, frees: PinLock}: `pg_advisory_unlock pg_advisory_unlock_shared pg_advisory_unlock_all`,
	{reason: ReasonLocking, locks: true}: `pg_advisory_xact_lock pg_advisory_xact_lock_shared pg_try_advisory_xact_lock
		pg_try_advisory_xact_lock_shared`,
	{reason: ReasonLocking, locks: true, pin: PinLock}: `pg_advisory_lock pg_advisory_lock_shared
		pg_try_advisory_lock pg_try_advisory_lock_shared`,

	// These run queries or read relations that are named in their arguments, which their volatility
	// does not reveal.
	{reason: ReasonDynamic, dynamic: true, userCode: true}: `table_to_xml table_to_xmlschema table_to_xml_and_xmlschema
		schema_to_xml schema_to_xmlschema schema_to_xml_and_xmlschema
		database_to_xml database_to_xmlschema database_to_xml_and_xmlschema
		query_to_xml query_to_xmlschema query_to_xml_and_xmlschema cursor_to_xml cursor_to_xmlschema
		ts_stat ts_rewrite crosstab crosstab2 crosstab3 crosstab4 connectby xpath_table`,
})

// harmlessVolatile lists functions of pg_catalog that are VOLATILE only by default or because their
// result varies. They write nothing, keep no state, and read only replicated data. system and
// bernoulli are the sampling methods of TABLESAMPLE.
var harmlessVolatile = newEffectTable(map[effect]string{
	noEffect: `clock_timestamp timeofday random random_normal gen_random_uuid uuidv4 uuidv7
		array_shuffle array_sample pg_sleep pg_sleep_for pg_sleep_until current_query lo_get
		pg_partition_tree pg_partition_ancestors system bernoulli`,
})

// harmlessInExtensions lists the STABLE and VOLATILE extension functions that are safe on a
// follower. They read no table, and belong to extensions that only compute values (see
// catalog.sql).
var harmlessInExtensions = newEffectTable(map[effect]string{
	noEffect: `gen_random_uuid gen_random_bytes gen_salt pgp_pub_encrypt pgp_pub_encrypt_bytea pgp_sym_encrypt
		pgp_sym_encrypt_bytea uuid_generate_v1 uuid_generate_v1mc uuid_generate_v4 unaccent show_limit
		similarity_op word_similarity_op word_similarity_commutator_op strict_word_similarity_op
		strict_word_similarity_commutator_op st_asgeojson st_clusterkmeans st_generatepoints system_rows system_time
		st_intersection st_symmetricdifference st_summary st_rotation st_setbandnodatavalue st_setvalue`,
})

// reviewedFunctions lists the functions of pg_catalog in PostgreSQL 14 to 19 that are not VOLATILE.
// STABLE or IMMUTABLE does not prove that a function is safe on a follower: pg_config and
// pg_walfile_name are not. So a built-in function that is missing here runs on the leader until it
// has been reviewed and, if necessary, added to specialFunctions. A minor release may add such a
// function, which a follower that is not yet updated lacks.
var reviewedFunctions = newEffectTable(map[effect]string{noEffect: reviewedNames})

//go:embed reviewed.txt
var reviewedNames string

// commonFunctions lists the functions of pg_catalog that connection checks and tools use most.
// Classify treats them as safe on a follower even if no Catalog is loaded.
var commonFunctions = newEffectTable(map[effect]string{
	noEffect: `abs array_agg array_length array_to_string avg bool_and bool_or cardinality ceil concat concat_ws
		count current_database current_schema current_schemas date_part date_trunc floor format
		generate_series json_agg json_build_object jsonb_agg jsonb_build_object left length lower max min
		mod now pg_client_encoding pg_typeof quote_ident quote_literal rank repeat replace right round
		row_number row_to_json split_part statement_timestamp string_agg strpos substr sum to_char to_json
		to_jsonb transaction_timestamp unnest upper`,
})

// grammarFunctions lists the keywords that look like function calls and cannot name a function
// unless quoted (pg_get_keywords, catcode C) in every version from 14 on. grammarFunctionsSince16
// lists those added in 16 or 17. Only their arguments can have an effect.
var grammarFunctions, grammarFunctionsSince16 = newEffectTable(map[effect]string{
	noEffect: `between bigint bit boolean char character coalesce dec decimal exists extract float greatest grouping
		inout int integer interval least national nchar none normalize nullif numeric out overlay position
		precision real row setof smallint substring time timestamp treat trim values varchar xmlattributes
		xmlconcat xmlelement xmlexists xmlforest xmlnamespaces xmlparse xmlpi xmlroot xmlserialize xmltable`,
}), newEffectTable(map[effect]string{
	noEffect: `json json_array json_arrayagg json_exists json_object json_objectagg json_query json_scalar
		json_serialize json_table json_value merge_action`,
})

// nodeIndependentSettings lists the settings whose value does not depend on the server that the
// session uses: they are fixed by initdb, reported to the client and so restored on each
// connection, or owned by the session. All other settings are read on the leader, since
// postgresql.conf may differ between servers.
var nodeIndependentSettings = newEffectTable(map[effect]string{
	noEffect: `application_name array_nulls block_size bytea_output client_encoding client_min_messages
		constraint_exclusion datestyle default_text_search_config default_toast_compression
		default_transaction_deferrable default_transaction_isolation default_transaction_read_only
		extra_float_digits idle_in_transaction_session_timeout integer_datetimes intervalstyle
		is_superuser lc_collate lc_ctype lc_messages lc_monetary lc_numeric lc_time lock_timeout
		max_function_args max_identifier_length max_index_keys plan_cache_mode quote_all_identifiers
		role row_security search_path segment_size server_encoding session_authorization
		standard_conforming_strings statement_timeout timezone transaction_deferrable
		transaction_isolation transform_null_equals wal_block_size wal_segment_size work_mem
		xmlbinary xmloption`,
})

// isModeSetting reports whether one of nodeIndependentSettings shows a mode of the current transaction.
func isModeSetting(name string) bool {
	return name == "transaction_isolation" || name == "transaction_deferrable"
}

// builtinOperators are the operators of pg_catalog, which Classify trusts
// without a Catalog.
const builtinOperators = `!! !~ !~* !~~ !~~* # ## #- #> #>> % & && &< &<| &> * *< *<= *<> *= *> *>= + - ->
	->> -|- / < <-> << <<= <<| <= <> <@ <^ = > >= >> >>= >^ ? ?# ?& ?- ?-| ?| ?|| @ @-@ @> @? @@ @@@ ^ ^@
	| |&> |/ |>> || ||/ ~ ~* ~<=~ ~<~ ~= ~>=~ ~>~ ~~ ~~*`

// newEffectTable returns a map from each name in the space-separated lists to that list's effect.
func newEffectTable(lists map[effect]string) map[string]effect {
	table := make(map[string]effect)
	for e, names := range lists {
		for name := range strings.FieldsSeq(names) {
			table[name] = e
		}
	}
	return table
}
