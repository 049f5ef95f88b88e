package equivalence

// txnSchemaSQL creates the objects of transaction scenes. The tables have no indexes, so that an
// ordered query sorts its rows. An index scan would keep a buffer pinned between two fetches, which
// can block replay.
//
// tx.on_follower shows where a read ran. It has another name than pg_is_in_recovery, for which the
// proxy would send the read to the leader.
const txnSchemaSQL = `
set client_min_messages = warning;
do $$begin
	if not exists (select from pg_roles where rolname = 'tx_app') then create role tx_app login; end if;
end$$;
drop schema if exists tx cascade;
create schema tx;
create table tx.accounts(id int, n int);
create table tx.prices(id int, n int);
create table tx.members(login text, tenant text);
create table tx.docs(id int, n int, tenant text);
create unlogged table tx.cache(n int);
alter table tx.docs enable row level security;
create policy own on tx.docs using (tenant = current_setting('app.tenant', true));
create function tx.on_follower() returns bool language internal immutable as 'pg_is_in_recovery';
create function tx.stable_total() returns numeric language sql stable as 'select sum(n)::numeric from tx.accounts';
create function tx.volatile_total() returns numeric language sql as 'select sum(n)::numeric from tx.accounts';
create function tx.volatile_docs() returns text language plpgsql as $$begin return (select string_agg(tenant || n, ' ' order by id) from tx.docs); end$$;
create function tx.dynamic_total() returns numeric language plpgsql stable as $$declare n numeric; begin execute 'select sum(n) from tx.' || 'prices' into n; return n; end$$;
create function tx.modes() returns text language sql stable as $$select current_setting('transaction_isolation') || ', ' || current_setting('transaction_read_only') || ', ' || current_setting('transaction_deferrable')$$;
create function tx.started() returns text language sql stable as $$select 'now=' || extract(epoch from now())::text$$;
create function tx.open_cursor(c refcursor) returns refcursor language plpgsql stable as $$begin open c for select id, n from tx.accounts order by id; return c; end$$;
grant usage on schema tx to tx_app;
grant all on all tables in schema tx to tx_app;
`

// txnRowsSQL restores the initial rows without DDL, after which the proxy would load its catalog again.
// The row 1N of tx.accounts is the only one that session N writes, so that the sessions with open
// transactions never wait for each other.
const txnRowsSQL = `
delete from tx.accounts; insert into tx.accounts values (1, 1), (2, 2), (3, 3), (11, 0), (12, 0), (13, 0);
delete from tx.prices; insert into tx.prices values (1, 5), (2, 7);
delete from tx.members; insert into tx.members values ('u', 'a');
delete from tx.docs; insert into tx.docs values (1, 0, 'a'), (2, 0, 'b'), (3, 0, 'c'), (4, 0, 'a');
delete from tx.cache; insert into tx.cache values (1);
`

// The statements have the placeholders of generator.pickSQL, and %T for a tenant. The parameter $1 is
// a tenant too.
//
// A missing custom setting is NULL or empty, depending on the backend's earlier clients, so app.tenant
// is read through nullif.
var (
	txnReads = []string{
		"select id, n from tx.accounts order by id", "select * from tx.accounts where id < 4 order by id", "select * from tx.prices order by id",
		"select tenant from tx.members", "select * from tx.docs order by id", "select tx.stable_total()", "select %d",
		"select count(*), sum(n) from tx.docs where tenant <> $1",
	}
	txnServerReads = []string{
		"select sum(n), " + serverColumn + " from tx.accounts", "select sum(n), " + serverColumn + " from tx.prices",
		"select string_agg(tenant || n, ' ' order by id), " + serverColumn + " from tx.docs",
	}
	txnRowSources = []string{"select id, n from tx.accounts order by id", "select tenant, n from tx.docs order by id", "select generate_series(1, 6)"}
	txnFunctions  = []string{"select tx.volatile_total()", "select tx.volatile_docs()"}
	txnTimes      = []string{"select 'now=' || extract(epoch from now())::text", "select 'now=' || extract(epoch from current_timestamp)::text, sum(n) from tx.accounts", "select tx.started()"}
	txnShowModes  = []string{
		"show transaction_isolation", "show transaction isolation level", "show transaction_read_only", "show transaction_deferrable", "select tx.modes()",
		"select current_setting('transaction_isolation')", "select current_setting('transaction_read_only')", "select current_setting('transaction_deferrable')",
	}
	txnSettings = []string{
		"set app.tenant = '%T'", "set local app.tenant = '%T'", "reset app.tenant",
		"select set_config('app.tenant', '%T', true)", "select set_config('app.tenant', '%T', false)",
		"select set_config('app.tenant', $1, true)", "select set_config('app.tenant', $1, false)",
		"set work_mem = '1%d00kB'", "set local work_mem = '2%d00kB'", "set local application_name = 'local %T'", "set application_name = 'session %T'",
	}
	txnLookups = []string{
		"select set_config('app.tenant', (select tenant from tx.members where login = 'u'), true)",
		"select set_config('app.tenant', (select tenant from tx.members where login = 'u'), false)",
		"select set_config('app.tenant', tenant, true) from tx.members",
	}
	txnShowSettings = []string{
		"select nullif(current_setting('app.tenant', true), '')", "select * from tx.docs order by id",
		"show work_mem", "select current_setting('work_mem'), current_setting('application_name')",
	}
	txnErrors = []string{"select 1 / (n - n) from tx.accounts", "select 1 / 0", "select * from tx.missing", "selec 1", "set local work_mem = 'much'", "release missing"}
	txnWrites = []string{
		"update tx.accounts set n = n + 1 where id = 1%N returning n", "update tx.accounts set n = (select sum(n) from tx.prices) where id = 1%N",
		"select n from tx.accounts where id = 1%N for update",
	}
	// txnLeaderReads are allowed in a READ ONLY transaction, but a follower cannot run them.
	txnLeaderReads = []string{"select n from tx.cache", "select tx.dynamic_total()", "select pg_advisory_xact_lock_shared(1)"}

	// otherWrites and otherMigrations are the statements of the session that changes what the others read.
	otherWrites = []string{
		"update tx.accounts set n = n + 1 where id < 4", "update tx.accounts set n = n + 1 where id = 11", "update tx.prices set n = n + 1",
		"insert into tx.docs select max(id) + 1, %d, '%T' from tx.docs", "update tx.cache set n = n + 1",
		nextTenantSQL + "; update tx.docs set n = n + 1", writeAllSQL, writeAllSQL, writeAllSQL,
	}
	otherMigrations = []string{
		"alter table tx.prices add column if not exists c%d int default 7", "alter table tx.accounts add column if not exists c%d text", "alter table tx.docs add column if not exists c%d int",
		"alter table tx.prices alter n type bigint using n * 100", "alter table tx.accounts alter n type int using n + 100",
		"truncate tx.prices", "truncate tx.prices; insert into tx.prices values (1, %d)", "truncate tx.docs",
	}
)

const (
	serverColumn  = "'follower=' || tx.on_follower()::int::text"
	nextTenantSQL = "update tx.members set tenant = translate(tenant, 'abc', 'bca')"
	writeAllSQL   = nextTenantSQL + "; update tx.docs set n = n + 1; update tx.accounts set n = n + 1 where id < 4; update tx.prices set n = n + 1"
)
