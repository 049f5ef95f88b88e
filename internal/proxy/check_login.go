package proxy

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/adminclient"
	"github.com/lsnproxy/lsnproxy/internal/auth"
	"github.com/lsnproxy/lsnproxy/internal/config"
	"github.com/lsnproxy/lsnproxy/session"
)

// loginReport describes how a user can log in, or what prevents it.
type loginReport struct {
	method     string      // how the client authenticates, as text for the report
	verifiedBy string      // what the client's password or certificate is verified against
	missing    string      // the first thing to fix; empty if the login works
	credential auth.Method // what the proxy can present to servers: the password, its md5 hash or SCRAM keys
	warning    string      // why the login is weaker than it could be, and how to fix that
	localTrust bool        // clients on this host need no authentication
}

// loginChecker predicts the outcome of a login under a configuration.
type loginChecker struct{ *config.Config }

// CheckLogin writes to w how the given user would authenticate from this host. If the user cannot
// log in, it returns an error that says what is missing. It connects to the servers.
func CheckLogin(w io.Writer, c *config.Config, user string) error {
	w = adminclient.Terminal{To: w}
	e, err := loginChecker{c}.predictLogin(user)
	if err != nil {
		return err
	}
	if e.localTrust {
		fmt.Fprintf(w, "%s needs no authentication from this host, because the servers require none from the proxy\n", user)
		user += ", from other hosts,"
	}
	if e.missing != "" {
		return fmt.Errorf("%s cannot log in yet. Missing: %s", user, e.missing)
	}
	fmt.Fprintf(w, "%s logs in %s\n", user, e.method)
	if e.verifiedBy != "" {
		fmt.Fprintf(w, "verified against %s\n", e.verifiedBy)
	}
	if e.warning != "" {
		fmt.Fprintf(w, "warning: %s falls back from SCRAM to a cleartext password, because %s", user, e.warning)
	}
	return nil
}

// predictLogin makes the same decisions as a real login, in the same order, and reports the
// outcome.
func (c loginChecker) predictLogin(user string) (loginReport, error) {
	method, decidedBy, err := c.findAuthMethod(user)
	if err != nil {
		return loginReport{}, err
	}
	d, listed := c.FindDatabase(c.Monitor.Database)
	listedOnly := c.Auth.ListedUsersOnly
	if d.ListedUsersOnly != nil {
		listedOnly = *d.ListedUsersOnly
	}
	switch {
	case listedOnly && !c.isListedUser(user):
		return loginReport{missing: "an entry in users or in auth.file (listed_users_only)"}, nil
	case listed && d.User != "" && d.User != user:
		return loginReport{}, fmt.Errorf("--user checks a login to %s, which has the forced user %s: check that user, or set monitor.database", c.Monitor.Database, d.User)
	}
	if method == auth.Reject {
		return loginReport{missing: "a method other than reject in " + decidedBy}, nil
	}
	node, role, err := c.lookUpRole(user)
	if err != nil {
		return loginReport{}, err
	}
	name := quoteIdentifier(user)
	switch {
	case !role.Exists:
		return loginReport{missing: "CREATE ROLE " + name + " LOGIN PASSWORD '...'"}, nil
	case !role.MayLogin:
		return loginReport{missing: "ALTER ROLE " + name + " LOGIN VALID UNTIL 'infinity'"}, nil
	}
	switch method {
	case auth.Trust:
		return loginReport{method: "without authentication (" + decidedBy + ")", missing: c.describeMissingServerCredential(node, user)}, nil
	case auth.Cert:
		e := loginReport{method: "with a certificate (" + decidedBy + ")", verifiedBy: "tls.client_ca_file"}
		if c.TLS.ClientCAFile == "" {
			e.missing = "tls.client_ca_file: FILE"
		} else {
			e.missing = c.describeMissingServerCredential(node, user)
		}
		return e, nil
	}
	e := c.predictCleartextLogin()
	if method != auth.Password {
		if e, err = c.predictPasswordLogin(node, user, role, method); err != nil {
			return loginReport{}, err
		}
	}
	c.checkServerLogin(&e, node, user, role, method)
	return e, nil
}

// findAuthMethod returns the authentication method for a client that connects from 127.0.0.1 to the
// database in monitor.database. It also returns the configuration key or hba line that selects the
// method.
func (c loginChecker) findAuthMethod(user string) (method auth.Method, decidedBy string, err error) {
	conn := auth.Connection{Database: c.Monitor.Database, User: user, Address: netip.MustParseAddr("127.0.0.1"), TLS: c.TLS.Mode == "require"}
	if required, ok := auth.MatchRules(c.Auth.ParsedRules(), conn); ok {
		return required.Method, "auth.rules", nil
	}
	files, err := c.ReadAuthFiles()
	if err != nil || files.HBA == nil {
		return c.Auth.Method, "auth.method", err
	}
	conn.TLS = c.OffersTLS() // libpq uses TLS when it is offered
	e, err := files.HBA.Match(conn, checkEnvironment{c, user})
	if err == nil && e == nil {
		err = fmt.Errorf("%s cannot log in from this host. Missing: an entry in auth.hba_file for 127.0.0.1 and the database %s", user, conn.Database)
	}
	if err != nil {
		return "", "", err
	}
	return e.Method, e.Position, nil
}

// checkEnvironment implements auth.Environment for a client on 127.0.0.1.
type checkEnvironment struct {
	c    loginChecker
	user string
}

// Interfaces implements auth.Environment.
func (checkEnvironment) Interfaces() ([]netip.Prefix, error) {
	return []netip.Prefix{netip.MustParsePrefix("127.0.0.1/8")}, nil
}

// Roles implements auth.Environment.
func (e checkEnvironment) Roles() ([]string, error) {
	node, _, err := e.c.lookUpRole(e.user)
	if err != nil {
		return nil, err
	}
	m := &e.c.Monitor
	ctx, cancel := context.WithTimeout(context.Background(), m.Timeout)
	defer cancel()
	return session.Memberships(ctx, node, backend.Login{User: m.User, Password: m.Password, Database: m.Database, TLS: e.c.Servers.TLSOptions()}, e.user)
}

func (c loginChecker) isListedUser(user string) bool {
	secrets, _ := c.Auth.ReadSecrets() // ignore the error: the configuration is already validated
	_, inFile := secrets[user]
	return inFile || slices.ContainsFunc(c.Users, func(u config.User) bool { return u.Name == user })
}

// checkServerLogin tests whether the proxy could log in to a server with the credential that it
// obtains from the client's authentication. If not, it records what is missing in the report.
func (c loginChecker) checkServerLogin(e *loginReport, node, user string, role session.Role, method auth.Method) {
	name := quoteIdentifier(user)
	requested, refusal := c.probeServerAuthMethod(node, user)
	// A server that accepts the proxy by its Unix socket or its client certificate does not count
	// as trusting the user.
	e.localTrust = method == auth.Auto && refusal == nil && requested == "" && !strings.HasPrefix(node, "/") && c.Servers.CertFile == ""
	switch {
	case e.missing != "":
	case requested == "" && backend.Refused(refusal):
		e.missing = "access to " + node + ", which refused the login: " + backend.ErrorOf(refusal).Message
	case requested == auth.Password && e.credential != auth.Password:
		e.missing = "auth.method: password, because " + node + " requires the cleartext password"
	case requested == auth.SCRAM && role.Method == auth.MD5:
		e.missing = scramRehashSQL(name)
	case (requested == auth.SCRAM || requested == auth.MD5) && role.Readable && role.Method == "":
		e.missing = "ALTER ROLE " + name + " PASSWORD '...'"
	}
}

// lookUpRole returns the user's role as seen by the first server that responds, and that server's
// address.
func (c loginChecker) lookUpRole(user string) (node string, role session.Role, err error) {
	login := backend.Login{User: c.Monitor.User, Password: c.Monitor.Password, Database: c.Monitor.Database, TLS: c.Servers.TLSOptions()}
	resolver := nodeResolver{log: slog.New(slog.DiscardHandler)}
	servers, errs := resolver.resolveServers(context.Background(), c.Config)
	for _, node := range servers {
		ctx, cancel := context.WithTimeout(context.Background(), c.Monitor.Timeout)
		role, err := session.Inquire(ctx, node, login, c.Auth.Lookup, user)
		cancel()
		if err == nil {
			return node, role, nil
		}
		errs = errors.Join(errs, fmt.Errorf("%s: %w", node, err))
	}
	return "", role, fmt.Errorf("could not look up the role %s on any server:\n%w", user, errs)
}

// predictPasswordLogin predicts the outcome of an md5 or SCRAM login, in which the proxy itself
// verifies the password against a hash from the configuration or the server.
func (c loginChecker) predictPasswordLogin(node, user string, role session.Role, method auth.Method) (loginReport, error) {
	configured, where, err := c.configuredVerifier(user)
	if err != nil {
		return loginReport{}, err
	}
	e := loginReport{verifiedBy: "the password hash on " + node}
	stored := role.Method
	if configured.Method() != "" {
		stored, e.verifiedBy = configured.Method(), "the entry in "+where
	} else if !role.Readable {
		return c.predictLoginWithoutPasswordHash(method), nil
	}
	e.credential = stored
	name := quoteIdentifier(user)
	switch {
	case stored == "":
		e.missing = "ALTER ROLE " + name + " PASSWORD '...'"
	case stored == auth.MD5 && method == auth.SCRAM:
		e.missing = scramRehashSQL(name)
		if where != "" {
			e.missing += "\nand the resulting SCRAM verifier in " + where
		}
	case stored == auth.MD5 || stored == auth.Password && method == auth.MD5:
		e.method = "with its password, by md5"
	default:
		e.method = "with its password, by scram-sha-256"
	}
	return e, nil
}

// quoteIdentifier quotes a role name for SQL.
func quoteIdentifier(name string) string { return `"` + strings.ReplaceAll(name, `"`, `""`) + `"` }

// scramRehashSQL returns the SQL that stores a role's password as a SCRAM verifier.
func scramRehashSQL(name string) string {
	return "SET password_encryption = 'scram-sha-256'; ALTER ROLE " + name + " PASSWORD '...'"
}

// configuredVerifier returns the user's password or password hash from the configuration, and where
// it was found. It returns the zero Verifier if there is none.
func (c loginChecker) configuredVerifier(user string) (v auth.Verifier, where string, err error) {
	secrets, err := c.Auth.ReadSecrets()
	if err != nil {
		return v, "", err
	}
	text, where := secrets[user], c.Auth.File
	for _, u := range c.Users {
		if u.Name == user && u.Password != "" {
			text, where = u.Password, "users"
		}
	}
	if text == "" {
		return v, "", nil
	}
	v, err = auth.ParseVerifier(text)
	return v, where, err
}

// predictLoginWithoutPasswordHash predicts the outcome of a login for a user whose password hash is neither
// configured nor readable on the servers.
func (c loginChecker) predictLoginWithoutPasswordHash(method auth.Method) loginReport {
	grant := "in " + c.Monitor.Database + ": " + passwordHashGrantSQL(c.Monitor.User)
	warning := "the monitoring role cannot read password hashes\n" + formatGrants(c.Monitor.Database, passwordHashGrantSQL(c.Monitor.User))
	if c.Auth.Lookup == "off" {
		grant, warning = "auth.lookup: auto", "auth.lookup is off\n"
	}
	if method != auth.Auto {
		return loginReport{missing: grant}
	}
	e := c.predictCleartextLogin()
	e.warning = warning
	if e.missing != "" {
		e.missing = grant + "\nor, if that is not possible: " + e.missing
	}
	return e
}

// predictCleartextLogin predicts the outcome of a login with a cleartext password, which only a
// server can verify.
func (c loginChecker) predictCleartextLogin() loginReport {
	e := loginReport{method: "with a cleartext password, over TLS or from this host", verifiedBy: "a server that requires a password", credential: auth.Password}
	if len(c.TLS.KeyPairs()) == 0 && !config.IsLoopback(c.Listen) {
		e.missing = "tls.cert_file and tls.key_file, so that clients can verify the proxy before they send a password"
	}
	return e
}

// describeMissingServerCredential describes what must be configured so that the proxy can log in to a
// server for a client that sends no password. It returns "" if nothing is missing.
func (c loginChecker) describeMissingServerCredential(node, user string) string {
	if configured, _, _ := c.configuredVerifier(user); configured.Method() == auth.Password {
		return ""
	}
	_, err := c.probeServerAuthMethod(node, user)
	switch {
	case err == nil:
		return ""
	case c.Servers.CertFile == "":
		return "credentials for the proxy's server connections: the password of " + user + " in users, or servers.cert_file and servers.key_file"
	}
	var own string
	if pair, err := (config.KeyPair{CertFile: c.Servers.CertFile, KeyFile: c.Servers.KeyFile}).Load(); err == nil {
		own = pair.Leaf.Subject.CommonName
	}
	return "in pg_hba.conf, with the proxy's address: hostssl all all ADDRESS/32 cert map=lsnproxy\n" +
		"and in pg_ident.conf: lsnproxy " + cmp.Or(own, "COMMON-NAME") + " all\n" + err.Error()
}

// probeServerAuthMethod tries to log in to a server without a password, and returns the authentication method
// that the server requested.
func (c loginChecker) probeServerAuthMethod(node, user string) (requested auth.Method, err error) {
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
	defer cancel()
	conn, err := backend.Dial(ctx, 0, node, backend.Login{User: user, Database: c.Monitor.Database, TLS: c.Servers.TLSOptions()})
	if err != nil {
		requested, _ = backend.Verdict(err)
		return requested, err
	}
	defer conn.Close()
	return conn.Demanded, nil
}
