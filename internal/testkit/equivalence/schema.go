package equivalence

import (
	"context"
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5"
)

// MaxSessions is the maximum number of sessions in a scene. Reset creates tables for at most this
// many.
const MaxSessions = 8

// Settings are the server settings that scenes require. They enable prepared transactions, and turn
// off the background work that could change a plan or the order of rows.
var Settings = map[string]string{"max_prepared_transactions": "20", "autovacuum": "off", "jit": "off"}

// sharedSetupSQL creates the objects that all sessions read and none changes.
const sharedSetupSQL = `
drop schema if exists eq cascade;
create schema eq;
create table eq.items(id int primary key, name text, price numeric(8,2), made timestamptz, tags text[], raw bytea);
insert into eq.items select i, 'item ' || i, i * 1.25, timestamptz '2020-01-01 12:00 UTC' + i * interval '1 day 1 hour', array['x', i::text], decode(lpad(to_hex(i), 4, '0'), 'hex') from generate_series(1, 30) i;
create type eq.mood as enum ('calm', 'cross');
create type eq.pair as (a int, b text);
create view eq.cheap as select id, name from eq.items where price < 5 order by id;
create function eq.noisy(i int) returns int language plpgsql as $$begin raise notice 'noise %', i; raise warning 'loud' using hint = 'h'; return i; end$$;
create function eq.fails(i int) returns int language plpgsql immutable as $$begin raise exception 'no %', i using errcode = 'EQ001', detail = 'd'; end$$;
create function eq.settles(n text, v text) returns text language plpgsql as $$begin perform set_config(n, v, false); return current_setting(n); end$$;
create function eq.deallocates() returns void language plpgsql as $$begin execute 'deallocate all'; end$$;
create table eq.secret(owner text, v int);
insert into eq.secret values ('eq_one', 1), ('eq_two', 2), ('postgres', 3);
alter table eq.secret enable row level security;
create policy own on eq.secret using (owner = current_user);
do $$begin
	if not exists (select from pg_roles where rolname = 'eq_one') then
		create role eq_one; create role eq_two;
	end if;
end$$;
grant usage on schema eq to eq_one, eq_two;
grant select on all tables in schema eq to eq_one, eq_two;
`

// sessionSetupSQL is a format string that creates the schema that one session changes.
const sessionSetupSQL = `
create schema s%[1]d;
create table s%[1]d.t(a int primary key, b text);
insert into s%[1]d.t select i, 'row ' || i from generate_series(1, 5) i;
create table s%[1]d.u(a int check (a < 1000), b text default 'none');
create table s%[1]d.w(a int generated always as identity, b int);
create sequence s%[1]d.q;
grant all on schema s%[1]d to eq_one;
grant all on s%[1]d.u to eq_one;
`

// Reset creates the scene's initial state on the server at url. It creates only the session schemas
// that the scene mentions.
func (s Scene) Reset(ctx context.Context, url string) error {
	conn, err := pgx.Connect(ctx, url)
	if err != nil {
		return err
	}
	defer func() { _ = conn.Close(ctx) }()
	rows, err := conn.Query(ctx, "select gid from pg_prepared_xacts")
	if err != nil {
		return err
	}
	gids, err := pgx.CollectRows(rows, pgx.RowTo[string])
	if err != nil {
		return err
	}
	for _, gid := range gids {
		if _, err := conn.Exec(ctx, "rollback prepared '"+gid+"'"); err != nil {
			return err
		}
	}
	script, text := sharedSetupSQL+isolationSetupSQL, s.String()
	for i := range MaxSessions {
		schema := fmt.Sprint("s", i)
		script += "drop schema if exists " + schema + " cascade;"
		if strings.Contains(text, schema) {
			script += fmt.Sprintf(sessionSetupSQL, i)
		}
	}
	_, err = conn.Exec(ctx, script+"select lo_unlink(oid) from pg_largeobject_metadata")
	return err
}
