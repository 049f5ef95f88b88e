package proxy

import (
	"cmp"
	"fmt"
	"strings"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/failover"
	"github.com/lsnproxy/lsnproxy/internal/auth"
	"github.com/lsnproxy/lsnproxy/internal/servers"
	"github.com/lsnproxy/lsnproxy/internal/walstream"
	"github.com/lsnproxy/lsnproxy/session"
)

// formatGrants returns the instruction to run the given statements on the leader, in the given
// database.
func formatGrants(database string, statements ...string) string {
	return formatFixInstructions("Run on the leader, in the database "+quoteIdentifier(database)+":", statements...)
}

// passwordHashGrantSQL returns the statement that lets a role read password hashes.
func passwordHashGrantSQL(role string) string {
	return "GRANT SELECT (rolname, rolpassword, rolcanlogin, rolvaliduntil) ON pg_authid TO " + quoteIdentifier(role) + ";"
}

// revokedFunctionsQuery lists the monitoring functions that the current role may not execute. By
// default every role may execute them. The query includes functions that a single health check does
// not call: those that are needed only after a server changes its role, and those that force a WAL
// flush, which the check must not do because it is a write.
const revokedFunctionsQuery = `SELECT oid::regprocedure FROM pg_proc WHERE pronamespace = 'pg_catalog'::regnamespace
 AND proname IN ('pg_control_system', 'pg_control_init', 'pg_control_checkpoint', 'pg_stat_get_wal_receiver', 'pg_stat_get_activity',
  'pg_is_in_recovery', 'pg_is_wal_replay_paused', 'pg_last_wal_replay_lsn', 'pg_last_wal_receive_lsn', 'pg_current_wal_lsn',
  'pg_current_wal_insert_lsn', 'pg_current_wal_flush_lsn', 'pg_walfile_name', 'pg_current_snapshot', 'pg_current_xact_id',
  'pg_xact_status', 'pg_logical_emit_message')
 AND NOT has_function_privilege(oid, 'EXECUTE') ORDER BY proname, oid`

func (s *serverCheck) checkFunctionPrivileges(line *backend.Line) {
	m := &s.config.Monitor
	rows, err := s.query(line, revokedFunctionsQuery)
	if err != nil {
		s.recordTestError("the check of function privileges", err)
		return
	}
	var grants []string
	for _, row := range rows {
		grants = append(grants, "GRANT EXECUTE ON FUNCTION "+strings.Join(row, "")+" TO "+quoteIdentifier(m.User)+";")
	}
	if len(grants) > 0 {
		s.findings = append(s.findings, finding{true, "the monitoring role may not execute functions that the proxy calls", formatGrants(m.Database, grants...)})
	}
}

func (s *serverCheck) checkMonitorRole() {
	if !s.facts.hasMonitorRole {
		s.findings = append(s.findings, finding{
			false, "the monitoring role lacks pg_monitor, so followers stay out of use for longer after a failover",
			formatFixInstructions("Run on the leader:", "GRANT pg_monitor TO "+quoteIdentifier(s.config.Monitor.User)+";"),
		})
	}
}

// checkPasswordHashLookup looks up the monitoring role's own password hash as a client's login would, if
// the configuration lets clients authenticate with SCRAM or md5.
func (s *serverCheck) checkPasswordHashLookup() {
	a, m := &s.config.Auth, &s.config.Monitor
	hasRules := len(a.Rules) > 0 || a.HBAFile != ""
	requiresHash := a.Method == auth.SCRAM || a.Method == auth.MD5
	if a.Lookup == "off" || !hasRules && !requiresHash && a.Method != auth.Auto {
		return
	}
	ctx, cancel := s.newTimeoutContext()
	defer cancel()
	role, err := session.Inquire(ctx, s.address, s.monitorLogin(), a.Lookup, m.User)
	if err != nil {
		s.recordTestError("the password hash lookup", err)
		return
	}
	if role.Readable {
		s.working = append(s.working, "password hash lookup")
		return
	}
	hasPasswords := a.File != "" || len(s.config.Users) > 0
	clients, effect := "clients", "cannot use SCRAM and must send their password in cleartext"
	if hasPasswords {
		clients = "clients without a password in users or auth.file"
	}
	if hasRules {
		effect = "cannot use SCRAM or md5"
	} else if requiresHash {
		effect = "cannot log in"
	}
	s.findings = append(s.findings, finding{
		requiresHash && !hasRules && !hasPasswords, "the monitoring role cannot read password hashes, so " + clients + " " + effect,
		formatGrants(m.Database, passwordHashGrantSQL(m.User)),
	})
}

// checkReplication tests whether the proxy can open a replication connection to stream WAL, and
// whether it may read the timeline history.
func (s *serverCheck) checkReplication() {
	const effect = ". Reads stay correct, but fewer run on followers"
	login := s.monitorLogin()
	alterRole := formatFixInstructions("Run on the leader:", "ALTER ROLE "+quoteIdentifier(login.User)+" REPLICATION;")
	if !s.config.Monitor.WALStream {
		if !s.facts.hasReplication && !s.facts.canReadFiles {
			s.findings = append(s.findings, finding{
				false, "the monitoring role cannot read the timeline history, so the proxy treats earlier writes as lost after a promotion that it does not observe", alterRole,
			})
		}
		return
	}
	ctx, cancel := s.newTimeoutContext()
	defer cancel()
	if !s.facts.hasReplication {
		// A server checks pg_hba.conf before the role's attributes, so both fixes can be reported at once.
		conn, err := servers.OpenInternal(ctx, s.address, &servers.Login{
			User: login.User, Password: login.Password, TLS: login.TLS, Parameters: map[string]string{"replication": "true"},
		})
		if err == nil {
			_ = conn.Close()
		} else if isHBARefusal(err) {
			alterRole += s.suggestHBALine("replication", login, "")
		}
		s.findings = append(s.findings, finding{false, "the proxy cannot stream WAL: the monitoring role lacks the REPLICATION attribute" + effect, alterRole})
		return
	}
	status, err := walstream.ProbeServer(ctx, s.address, login, s.followers)
	switch {
	case err != nil:
		s.recordTestError("the test of the WAL stream", err)
	case status.State == walstream.Streaming:
		s.working = append(s.working, "WAL stream")
	case strings.Contains(status.Reason, "pg_hba.conf"):
		s.findings = append(s.findings, finding{
			false, "the proxy cannot stream WAL: pg_hba.conf does not allow its replication connection" + effect, s.suggestHBALine("replication", login, ""),
		})
	default:
		f := finding{problem: "the proxy cannot stream WAL: " + status.Reason + effect}
		if status.Hint != "" {
			f.fix = formatFixInstructions("To fix this, " + status.Hint + ".")
		}
		s.findings = append(s.findings, f)
	}
}

// checkFailover tests whether the failover role can log in and run its health check and, with
// failover.mode promote, whether it has the necessary privileges. A single proxy in observe mode
// needs none of these.
func (s *serverCheck) checkFailover() {
	c := s.config
	if !c.NeedsFailover() {
		return
	}
	login, section := s.monitorLogin(), "monitor"
	if c.Failover.User != "" {
		login.User, login.Password, section = c.Failover.User, c.Failover.Password, "failover"
	}
	login.Database = cmp.Or(c.Failover.Database, login.Database)
	line, err := s.connect(login)
	if err != nil {
		f := s.explainLoginError(err, login, section)
		if login.Database != c.Monitor.Database {
			f.fix = strings.ReplaceAll(f.fix, "monitor.database", "failover.database")
		}
		f.isError = !isServerUnavailableError(err)
		s.findings = append(s.findings, f)
		return
	}
	defer line.Close()
	for _, sql := range failover.HealthCheckQueries() {
		if _, err := s.query(line, sql); err != nil {
			s.recordTestError("the failover health check", err)
			return
		}
	}
	missing := finding{problem: "the role " + quoteIdentifier(login.User) + " lacks privileges for failover.mode " + c.Failover.Mode.String()}
	var grants []string
	for _, p := range s.failoverPrivileges(login) {
		row, err := s.queryRow(line, "SELECT "+p.test, 1)
		if err != nil {
			s.recordTestError("the check of failover privileges", err)
			return
		}
		if row[0] != "t" {
			grants = append(grants, p.grant)
			missing.isError = missing.isError || p.required
		}
	}
	if len(grants) == 0 {
		s.working = append(s.working, "failover privileges")
		return
	}
	missing.fix = formatGrants(login.Database, grants...)
	s.findings = append(s.findings, missing)
}

// privilege is something that the failover role should be allowed to do.
type privilege struct {
	test     string // SQL expression that is true if the role has the privilege
	grant    string
	required bool // failover does not work without the privilege
}

// failoverPrivileges returns the privileges that the failover role needs under the current
// configuration.
func (s *serverCheck) failoverPrivileges(login backend.Login) []privilege {
	f, role := &s.config.Failover, quoteIdentifier(login.User)
	membership := func(name string, required bool) privilege {
		return privilege{"pg_has_role('" + name + "', 'USAGE')", "GRANT " + name + " TO " + role + ";", required}
	}
	function := func(signature string, required bool) privilege {
		return privilege{"has_function_privilege('" + signature + "', 'EXECUTE')", "GRANT EXECUTE ON FUNCTION " + signature + " TO " + role + ";", required}
	}
	parameter := func(name string, required bool) privilege {
		return privilege{"has_parameter_privilege('" + name + "', 'ALTER SYSTEM')", "GRANT ALTER SYSTEM ON PARAMETER " + name + " TO " + role + ";", required}
	}
	promotes, isSync := f.Mode == failover.Promote, f.Durability == "sync"
	all := []privilege{membership("pg_monitor", promotes)}
	if !promotes {
		return all
	}
	all = append(all,
		privilege{"rolreplication OR rolsuper FROM pg_roles WHERE rolname = session_user", "ALTER ROLE " + role + " REPLICATION;", false},
		membership("pg_signal_backend", false),
		function("pg_promote(boolean, integer)", len(f.Hooks.Promote) == 0),
		function("pg_reload_conf()", isSync), function("pg_wal_replay_resume()", false))
	if s.facts.version < 150000 {
		all = append(all, privilege{
			"current_setting('is_superuser') = 'on'", "ALTER ROLE " + role + " SUPERUSER; -- for ALTER SYSTEM before PostgreSQL 15", isSync,
		})
	} else {
		all = append(all, parameter("primary_conninfo", false), parameter("default_transaction_read_only", false),
			parameter("synchronous_standby_names", isSync))
		slots := parameter("synchronized_standby_slots", false) // exists from PostgreSQL 17 on
		slots.test = "COALESCE(current_setting('synchronized_standby_slots', true), '') = '' OR " + slots.test
		all = append(all, slots, privilege{"NOT " + servers.AlterSystemIsOff, "-- on every server, set allow_alter_system = on in postgresql.conf, and reload", isSync})
	}
	if s.facts.version >= 170000 {
		all = append(all, privilege{
			"NOT current_setting('event_triggers')::bool OR NOT EXISTS (SELECT FROM pg_event_trigger WHERE evtevent = 'login' AND evtenabled <> 'D')",
			"ALTER ROLE " + role + " SET event_triggers = off; -- if the login trigger writes; also for the roles of monitor.user and the agents", false,
		})
	}
	if f.Record {
		all = append(all, privilege{
			"has_database_privilege(current_database(), 'CREATE') OR EXISTS (SELECT FROM pg_tables WHERE (schemaname, tablename) = ('lsnproxy', 'failover_log'))",
			fmt.Sprintf("GRANT CREATE ON DATABASE %s TO %s;", quoteIdentifier(login.Database), role), false,
		})
	}
	return all
}
