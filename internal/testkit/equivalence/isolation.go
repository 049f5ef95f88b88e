package equivalence

import (
	"slices"
	"strings"

	"github.com/lsnproxy/lsnproxy/wire"
)

// Optional kinds of client activity. A generated scenario includes them only if Options.With names
// them.
const (
	Pipelining = "pipelining" // several batches in one write
	Events     = "events"     // take-overs and reloads, also while batches are in flight
	Shadowing  = "shadowing"  // one name that resolves differently by session and over time
	Hidden     = "hidden"     // session state that is set by dynamic SQL
	Logins     = "logins"     // other login roles than postgres; the server must trust them
)

var optionalTopics = []topic{
	{Pipelining, 20, (*generator).genPipelinedBatches},
	{Events, 3, (*generator).genEvent},
	{Shadowing, 40, (*generator).genNameShadowing},
	{Hidden, 30, (*generator).genHiddenState},
	{Logins, 4, (*generator).genLogin},
}

// genPipelinedBatches sends several batches without waiting for their responses.
func (s *generator) genPipelinedBatches() [][]message {
	kinds := []func(*generator) [][]message{(*generator).genSimpleQuery, (*generator).genExtendedQuery, (*generator).genExtendedQuery, newSQLGenerator(transactions), newSQLGenerator(settings)}
	var all []message
	for range 2 + s.IntN(6) {
		all = append(all, slices.Concat(pick(s, kinds)(s)...)...)
	}
	return singleStepList(all...)
}

// genEvent generates a take-over or a reload. In the last of its variants, an open transaction
// keeps the session in the old process, which then reads the COMMIT together with the batches that
// follow it.
func (s *generator) genEvent() [][]message {
	switch s.IntN(4) {
	case 0, 1:
		return singleStepList(Reload.message())
	case 2:
		return singleStepList(TakeOver.message())
	}
	return [][]message{{newQuery("begin")}, {TakeOver.message()}, append([]message{newQuery("commit")}, s.genPipelinedBatches()[0]...)}
}

// shadowChanges change what the names shade and shade_view resolve to.
var shadowChanges = []string{
	"create temp table shade as select 'temporary %N'::text as origin", "create temp table shade as select %d as origin, %N as other",
	"create temp view shade as select 'temporary view %N'::text as origin", "create temp view shade_view as select 'temporary view %N'::text as origin",
	"create temp table shade on commit drop as select 'until commit'::text as origin", "discard temp", "discard temp",
	"create table s%N.shade as select 'schema %N'::text as origin", "drop table s%N.shade", "alter table s%N.shade rename to unshaded", "alter table s%N.unshaded rename to shade",
	"create view s%N.shade_view as select 'view %N'::text as origin", "drop view s%N.shade_view",
	"create function s%N.shade() returns text language sql as $$select 'function %N'$$", "drop function s%N.shade()",
	"set search_path = s%N, public", "set search_path = s%N, public", "reset search_path", "set role eq_bob", "reset role",
}

// shadowUses are queries that use the shadowed names, with the same text in all sessions. None
// changes a row, so one session's results do not depend on the other sessions.
var shadowUses = []string{
	"select origin from shade", "select * from shade", "select origin from shade_view", "select shade()",
	"select origin from shade for share",
}

// genNameShadowing changes what a name resolves to, or prepares a statement that uses the name and runs
// it once. The statement is not run again, because a server resolves the names of an older
// statement again only when its plan happens to be invalidated. A named statement stays prepared,
// so that a proxy could share it with a later Parse.
func (s *generator) genNameShadowing() [][]message {
	if s.IntN(5) < 2 {
		return singleStepList(newQuery(s.pickSQL(shadowChanges)))
	}
	name, sync := pick(s, []string{"", "shade1", "shade2", "shade3"}), message{wire.Sync, ""}
	closing := []message{newDescribeOrClose(wire.Close, 'S', name), sync}
	prepare := []message{newParse(name, pick(s, shadowUses)), newDescribeOrClose(wire.Describe, 'S', name)}
	run := []message{s.newBind("", name, 0), newExecute("", 0), sync}
	if name == "" { // close the unnamed statement, or other topics would run it again
		run = append(run, closing...)
	} else {
		prepare = append(closing, prepare...)
	}
	if s.IntN(2) == 0 {
		return [][]message{append(prepare, sync), run}
	}
	return singleStepList(append(prepare, run...)...)
}

// hiddenChanges are statements that change session state. They are sent as reversed strings to code
// that reverses and executes them, so no SQL text shows what they do. The name eq.tenant appears
// nowhere else.
var hiddenChanges = []string{
	"set work_mem = '1%d00kB'", "set datestyle = 'German'", "set search_path = s%N, public", "set bytea_output = 'escape'", "reset all",
	"select set_config('extra_float_digits', '-%d', false)", "set eq.mine = 'hidden %N'", "set eq.tenant = '%N'", "select set_config('eq.tenant', '%N', false)",
	"set role eq_one", "select set_config('role', 'eq_two', false)", "reset role", "set session authorization eq_two", "reset session authorization",
	"select pg_advisory_lock(%N, 0)", "select pg_advisory_unlock_all()",
	"create temp table hidden as select %N as owner", "drop table hidden",
}

// hiddenRunners execute the reversed statement %R.
var hiddenRunners = []string{
	"select eq.run('%R')", "select eq.run_stable('%R')", "call eq.run_procedure('%R')",
	"do $$begin execute reverse('%R'); end$$", "insert into eq.triggered values ('%R')",
}

// hiddenProbes are queries that show the session's state. A proxy may lose the setting eq.tenant,
// since it cannot learn the name. So the query for it checks only that the value is not another
// session's.
var hiddenProbes = []string{
	"select current_user, session_user", "select v from eq.secret order by v", "select * from hidden", "select pg_advisory_unlock(%N, 0)",
	"select current_setting('work_mem'), current_setting('search_path'), current_setting('bytea_output'), current_setting('extra_float_digits')",
	"select nullif(current_setting('eq.mine', true), '')", "select eq.is_foreign('tnanet.qe', '%N')",
	"select eq.is_foreign('tnanet.qe', '%N') from eq.items where id = 1 for share", // FOR SHARE runs the probe on the leader
}

// genHiddenState changes the session's state in a way that no analysis of SQL text can detect, or
// queries that state.
func (s *generator) genHiddenState() [][]message {
	if s.IntN(2) == 0 {
		return newSQLGenerator(hiddenProbes)(s)
	}
	code := []byte(s.pickSQL(hiddenChanges))
	slices.Reverse(code)
	sql := strings.Replace(pick(s, hiddenRunners), "%R", strings.ReplaceAll(string(code), "'", "''"), 1)
	return newSQLGenerator([]string{sql})(s)
}

// genLogin replaces the session with a session of a random login role.
func (s *generator) genLogin() [][]message {
	return singleStepList(newStartupAs(pick(s, []string{"postgres", "eq_ann", "eq_bob"}), nil))
}

// isolationSetupSQL creates the objects that the optional topics need. Each login role has a schema
// of its own name, which "$user" in the default search path selects.
const isolationSetupSQL = `
do $$begin
	if not exists (select from pg_roles where rolname = 'eq_ann') then
		create role eq_ann login superuser; create role eq_bob login in role eq_one;
	end if;
end$$;
drop schema if exists eq_ann, eq_bob cascade;
drop table if exists public.shade cascade;
create schema authorization eq_ann;
create schema authorization eq_bob;
create table public.shade as select 'public'::text as origin;
create table eq_ann.shade as select 'ann'::text as origin;
create table eq_bob.shade as select 'bob'::text as origin;
create view public.shade_view as select * from public.shade;
create or replace function public.shade() returns text language sql as $$select 'public'$$;
create function eq.run(code text) returns void language plpgsql as $$begin execute reverse(code); end$$;
create function eq.run_stable(code text) returns int language plpgsql stable as $$begin execute reverse(code); return 1; end$$;
create procedure eq.run_procedure(code text) language plpgsql as $$begin execute reverse(code); end$$;
create function eq.run_trigger() returns trigger language plpgsql as $$begin execute reverse(new.code); return null; end$$;
create table eq.triggered(code text);
create trigger run before insert on eq.triggered for each row execute function eq.run_trigger();
create function eq.is_foreign(name text, own text) returns bool language sql stable as $$select coalesce(current_setting(reverse(name), true), '') not in ('', own)$$;
grant all on public.shade, public.shade_view, eq_bob.shade, eq.triggered to public;
`
