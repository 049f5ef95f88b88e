package proxy

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/failover"
	"github.com/lsnproxy/lsnproxy/internal/adminclient"
	"github.com/lsnproxy/lsnproxy/internal/config"
	"github.com/lsnproxy/lsnproxy/internal/servers"
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/lagwatch"
	"github.com/lsnproxy/lsnproxy/wire"
)

// CheckServers tests the configuration against all its servers, and writes to w what works and how
// to fix what does not. Followers get the same tests as the leader, because a failover can promote
// any of them. CheckServers changes nothing on the servers.
func CheckServers(w io.Writer, c *config.Config) CheckResult {
	ctx, cancel := context.WithTimeout(context.Background(), c.Monitor.Timeout)
	defer cancel()
	resolver := nodeResolver{log: slog.New(slog.DiscardHandler)}
	addresses, resolveErr := resolver.resolveServers(ctx, c)
	checks := make([]*serverCheck, len(addresses))
	var running sync.WaitGroup
	for i, address := range addresses {
		checks[i] = &serverCheck{config: c, address: address, followers: len(addresses) - 1}
		running.Go(checks[i].run)
	}
	running.Wait()
	general := append(checkCluster(checks), checkLogicalSlots(checks)...)
	if resolveErr != nil {
		general = append(general, finding{problem: "could not resolve all nodes: " + resolveErr.Error()})
	}
	return printReport(adminclient.Terminal{To: w}, checks, general)
}

// checkCluster checks that the usable servers form one cluster with exactly one leader, and returns
// the problems that it finds.
func checkCluster(checks []*serverCheck) []finding {
	var leaders []string
	var first *serverCheck
	for _, s := range checks {
		if s.outcome != serverUsable {
			continue
		}
		if first == nil {
			first = s
		}
		if s.health.System != first.health.System {
			return []finding{{
				true, fmt.Sprintf("%s and %s belong to different clusters: their system identifiers differ", first.address, s.address),
				formatFixInstructions("List only one leader and its physical replicas in nodes."),
			}}
		}
		if s.health.Leader {
			leaders = append(leaders, s.address)
		}
	}
	switch {
	case first != nil && len(leaders) == 0:
		return []finding{{problem: "none of the usable servers is a leader, so the proxy could not run writes"}}
	case len(leaders) > 1:
		return []finding{{
			false, "more than one server is a leader: " + strings.Join(leaders, ", "),
			formatFixInstructions("Stop each former leader, and make it a follower with lsnproxy rejoin."),
		}}
	}
	return nil
}

// serverOutcome says whether the proxy could use a server.
type serverOutcome int

const (
	serverUsable serverOutcome = iota
	serverRefusing
	serverUnchecked
)

// serverCheck runs the tests of one server and collects their results.
type serverCheck struct {
	config    *config.Config
	address   string
	followers int

	facts       serverProperties
	health      lagwatch.ServerCheck
	slots       []failover.LogicalSlot
	outcome     serverOutcome
	description string
	working     []string // names of the tests that passed
	findings    []finding
}

// serverProperties holds a server's version, the properties of the proxy's connection to it, and the
// privileges of the monitoring role.
type serverProperties struct {
	version        int    // server_version_num
	clientAddress  string // the proxy's address as the server sees it; "" if unknown
	encrypted      bool
	hasMonitorRole bool
	hasReplication bool
	canReadFiles   bool
}

const serverFactsQuery = `SELECT current_setting('server_version_num'), COALESCE(host(inet_client_addr()), ''),
 EXISTS (SELECT FROM pg_stat_ssl WHERE pid = pg_backend_pid() AND ssl), pg_has_role('pg_monitor', 'USAGE'),
 (SELECT rolreplication OR rolsuper FROM pg_roles WHERE rolname = session_user), has_function_privilege('pg_read_file(text)', 'EXECUTE')`

// checkParams are the startup parameters of the connections that `lsnproxy check` opens itself.
var checkParams = []wire.Param{
	{Name: "application_name", Value: "lsnproxy-check"},
	{Name: "default_transaction_read_only", Value: "on"},
}

func (s *serverCheck) run() {
	login := s.monitorLogin()
	line, err := s.connect(login)
	if err != nil {
		s.recordServerUnusable(err, s.explainLoginError(err, login, "monitor"))
		return
	}
	defer line.Close()
	s.working = append(s.working, "monitor login")
	s.checkFunctionPrivileges(line)
	if err := s.checkHealth(line); err != nil {
		s.recordServerUnusable(err, finding{true, "the health check fails, so the proxy cannot use the server: " + err.Error(), ""})
		return
	}
	s.working = append(s.working, "health checks")
	s.description = s.describeServer()
	s.checkMonitorRole()
	s.checkPasswordHashLookup()
	s.checkReplication()
	s.checkFailover()
	s.readLogicalSlots(line)
	s.checkSubscriptions(line)
}

// recordServerUnusable records that the proxy cannot use the server. It reports the given problem, unless
// err only means that the server is unavailable.
func (s *serverCheck) recordServerUnusable(err error, refusal finding) {
	s.outcome, s.description = serverRefusing, "not usable"
	if isServerUnavailableError(err) {
		s.outcome, s.description = serverUnchecked, "not checked"
		refusal = finding{problem: fmt.Sprintf("%s is not available: %v", s.address, err)}
	}
	s.findings = append(s.findings, refusal)
}

// recordTestError reports that the named test failed with an error for which no fix is known.
func (s *serverCheck) recordTestError(test string, err error) {
	s.findings = append(s.findings, finding{isError: !isServerUnavailableError(err), problem: test + " failed: " + err.Error()})
}

// isServerUnavailableError reports whether err means that the server does not respond, is starting or
// stopping, or has no free connection slot. Such an error says nothing about the configuration.
func isServerUnavailableError(err error) bool {
	if backend.Refused(err) {
		return backend.Full(err) || strings.HasPrefix(backend.ErrorOf(err).Code, "57P")
	}
	if op, ok := errors.AsType[*net.OpError](err); ok && op.Op == "dial" {
		return true
	}
	if e, ok := errors.AsType[net.Error](err); ok && e.Timeout() {
		return true
	}
	_, unresolved := errors.AsType[*net.DNSError](err)
	return unresolved || errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) || errors.Is(err, syscall.ECONNRESET)
}

func (s *serverCheck) monitorLogin() backend.Login {
	m := &s.config.Monitor
	return backend.Login{User: m.User, Password: m.Password, Database: m.Database, TLS: s.config.Servers.TLSOptions(), Params: checkParams}
}

// newTimeoutContext returns a context with the timeout for one login or query.
func (s *serverCheck) newTimeoutContext() (context.Context, context.CancelFunc) {
	return context.WithTimeout(context.Background(), s.config.Monitor.Timeout)
}

func (s *serverCheck) connect(login backend.Login) (*backend.Line, error) {
	ctx, cancel := s.newTimeoutContext()
	defer cancel()
	line, err := backend.OpenInternal(ctx, s.address, login)
	if backend.Refused(err) && backend.ErrorOf(err).Code == sqlstate.UndefinedObject { // too old for this setting; the version check will say so
		login.Params = append(slices.Clip(login.Params), wire.Param{Name: "idle_session_timeout", Value: backend.Inherit})
		return backend.OpenInternal(ctx, s.address, login)
	}
	return line, err
}

func (s *serverCheck) query(line *backend.Line, sql string) ([][]string, error) {
	ctx, cancel := s.newTimeoutContext()
	defer cancel()
	return line.Ask(ctx, sql)
}

// queryRow runs a query that returns one row with the given number of columns.
func (s *serverCheck) queryRow(line *backend.Line, sql string, columns int) ([]string, error) {
	rows, err := s.query(line, sql)
	if err != nil {
		return nil, err
	}
	if len(rows) != 1 || len(rows[0]) != columns {
		return nil, fmt.Errorf("unexpected query result: %.40q", rows)
	}
	return rows[0], nil
}

// checkHealth runs the same health check as a running proxy, and then reads the server's version
// and the monitoring role's privileges.
func (s *serverCheck) checkHealth(line *backend.Line) (err error) {
	o := newWatcherOptions(*s.config, nil)
	o.ServerTLS = s.config.Servers.TLSOptions()
	if s.health, err = lagwatch.CheckServer(context.Background(), s.address, o); err != nil {
		return err
	}
	row, err := s.queryRow(line, serverFactsQuery, 6)
	if err != nil {
		return err
	}
	s.facts = serverProperties{
		clientAddress: row[1], encrypted: row[2] == "t", hasMonitorRole: row[3] == "t", hasReplication: row[4] == "t", canReadFiles: row[5] == "t",
	}
	s.facts.version, err = strconv.Atoi(row[0])
	return err
}

func (s *serverCheck) describeServer() string {
	role, transport := "follower", "no TLS"
	if s.health.Leader {
		role = "leader"
	}
	switch c := &s.config.Servers; {
	case strings.HasPrefix(s.address, "/"):
		transport = "Unix socket"
	case s.facts.encrypted && (c.CAFile != "" || c.TLS == servers.VerifyCA || c.TLS == servers.VerifyFull):
		transport = "TLS, certificate verified"
	case s.facts.encrypted:
		transport = "TLS, certificate not verified"
	}
	return fmt.Sprintf("%s, PostgreSQL %d.%d, %s", role, s.facts.version/10000, s.facts.version%10000, transport)
}

// explainLoginError describes a failed login and how to fix it. The section argument names the
// configuration section that has the login's user, password and database.
func (s *serverCheck) explainLoginError(err error, login backend.Login, section string) finding {
	role := quoteIdentifier(login.User)
	f := finding{isError: true, problem: fmt.Sprintf("the %s login fails: %v", section, err)}
	create := "CREATE ROLE " + role + " LOGIN REPLICATION PASSWORD '...' IN ROLE pg_monitor;"
	switch refusal := backend.ErrorOf(err); {
	case isHBARefusal(err):
		f.fix = s.suggestHBALine(quoteIdentifier(login.Database), login, refusal.Message)
	case refusal.Code == sqlstate.InvalidPassword:
		key := fmt.Sprintf("Set %[1]s.password or %[1]s.password_file to the password of the role %[2]s (%[1]s.user).", section, role)
		if login.Password == "" {
			key = "No password is configured. " + key
		}
		f.fix = formatFixInstructions(key) + formatFixInstructions("If the role does not exist yet, run on the leader:", create)
	case refusal.Code == sqlstate.InvalidAuthorization:
		f.fix = formatFixInstructions("Check "+section+".user. If the role may not log in, run on the leader:", "ALTER ROLE "+role+" LOGIN;") +
			formatFixInstructions("If the role does not exist yet, run on the leader:", create)
	case refusal.Code == sqlstate.InvalidCatalogName:
		f.fix = formatFixInstructions("Set " + section + ".database to a database that exists.")
	case refusal.Code == sqlstate.InsufficientPrivilege:
		f.fix = formatFixInstructions("Run on the leader:", "GRANT CONNECT ON DATABASE "+quoteIdentifier(login.Database)+" TO "+role+";")
	case !backend.Refused(err):
		f.fix = formatFixInstructions("Check nodes, servers.tls and servers.ca_file.")
	}
	return f
}

// isHBARefusal reports whether err means that the server's pg_hba.conf does not admit the
// connection. It looks for the file's name, which is the same in all translations of the error
// message.
func isHBARefusal(err error) bool {
	return backend.Refused(err) && strings.Contains(backend.ErrorOf(err).Message, "pg_hba.conf")
}

// suggestHBALine returns a pg_hba.conf line that would admit the given login to the database. The refusal
// argument is the server's error message, which names the proxy's address and says whether the
// connection was encrypted.
func (s *serverCheck) suggestHBALine(database string, login backend.Login, refusal string) string {
	network := "PROXY-ADDRESS/32"
	for _, text := range append([]string{s.facts.clientAddress}, strings.Split(refusal, `"`)...) {
		if address, err := netip.ParseAddr(text); err == nil {
			network = netip.PrefixFrom(address, address.BitLen()).String()
			break
		}
	}
	kind, method := "host", "scram-sha-256"
	if s.facts.encrypted || strings.Contains(refusal, "SSL encryption") {
		kind = "hostssl"
	}
	if login.Password == "" && s.config.Servers.CertFile != "" {
		kind, method = "hostssl", "cert"
	}
	line := strings.Join([]string{kind, database, quoteIdentifier(login.User), network, method}, " ")
	if strings.HasPrefix(s.address, "/") {
		line = "local " + database + " " + quoteIdentifier(login.User) + " scram-sha-256"
	}
	return formatFixInstructions("Add to pg_hba.conf on these servers, above any line that rejects the connection, and reload them:", line)
}
