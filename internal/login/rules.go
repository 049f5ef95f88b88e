package login

import (
	"net"
	"net/netip"

	"github.com/lsnproxy/lsnproxy/internal/auth"
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/wire"
)

// This file decides how a client must authenticate, and refuses clients that the configuration
// excludes regardless of their credentials.

// findAuthRequirement returns what the hba file, the rules or the default method require of the client.
func (at *Attempt) findAuthRequirement(o *Options) (auth.Requirement, error) {
	conn := auth.Connection{User: at.key.user, Database: at.Database, Address: at.ip, TLS: at.tls != nil, Proxied: at.client.Proxied}
	if at.Replication == PhysicalReplication { // physical replication copies all databases, whichever one the client names
		conn.Database = ""
	}
	if o.HBA == nil {
		required, ok := auth.MatchRules(o.Rules, conn)
		if !ok {
			required.Method = o.Method
		}
		if required.Method == auth.Reject {
			return required, at.newHBARefusalError(rejectMessage, "auth.rules", "auth.rules rejects the connection")
		}
		return required, nil
	}
	entry, err := o.HBA.Match(conn, loginEnvironment{at})
	switch {
	case err != nil:
		return auth.Requirement{}, err
	case entry == nil:
		return auth.Requirement{}, at.newHBARefusalError(noEntryMessage, "auth.hba_file", "no entry in auth.hba_file matches")
	case entry.Method == auth.Reject:
		return auth.Requirement{}, at.newHBARefusalError(rejectMessage, "auth.hba_file", entry.Position+" rejects the connection")
	}
	return entry.Requirement, nil
}

// ruleMessage holds the beginning of one of PostgreSQL's pg_hba.conf error messages, in two
// variants: for an ordinary connection and for physical replication.
type ruleMessage struct{ ordinary, physical string }

var (
	rejectMessage  = ruleMessage{"pg_hba.conf rejects connection for", "pg_hba.conf rejects replication connection for"}
	noEntryMessage = ruleMessage{"no pg_hba.conf entry for", "no pg_hba.conf entry for replication connection from"}
)

// newHBARefusalError returns PostgreSQL's pg_hba.conf error for a client that the proxy's authentication
// rules reject. The hint names the configuration key that holds the rules.
func (at *Attempt) newHBARefusalError(m ruleMessage, key, reason string) error {
	start, database, encryption := m.ordinary, `, database "`+at.Database+`"`, "no encryption"
	if at.Replication == PhysicalReplication {
		start, database = m.physical, ""
	}
	if at.tls != nil {
		encryption = "SSL encryption"
	}
	r := newLoginRefusedError(sqlstate.InvalidAuthorization, start+` host "`+at.Address()+`", user "`+at.key.user+`"`+database+", "+encryption, reason)
	r.clientErr.Hint = "The proxy's " + key + " takes the place of pg_hba.conf."
	return r
}

// loginEnvironment implements auth.Environment for one login: it supplies the facts that entries of
// the hba and ident files depend on.
type loginEnvironment struct {
	c *Attempt
}

// Roles implements auth.Environment. The leader is asked at most once per login.
func (e loginEnvironment) Roles() (roles []string, err error) {
	if e.c.memberOf == nil {
		if roles, err = e.c.queryMemberships(e.c.key.user); err != nil {
			return nil, err
		}
		e.c.memberOf = &roles
	}
	return *e.c.memberOf, nil
}

// Interfaces implements auth.Environment.
func (e loginEnvironment) Interfaces() ([]netip.Prefix, error) {
	var addresses []net.Addr
	var err error
	if e.c.client.Task.Offload(func() { addresses, err = net.InterfaceAddrs() }); err != nil {
		return nil, newLoginRefusedError(sqlstate.InvalidAuthorization, "the proxy could not list its network interfaces", err.Error())
	}
	var all []netip.Prefix
	for _, a := range addresses {
		if p, err := netip.ParsePrefix(a.String()); err == nil {
			all = append(all, p)
		}
	}
	return all, nil
}

// refuseUnlistedUser refuses a user that is not listed in the configuration. The client sees the same
// authentication exchange as a listed user with a wrong password, so it cannot tell which users are
// listed.
func (at *Attempt) refuseUnlistedUser(o *Options, method auth.Method) error {
	const reason = "the user is not listed in users or auth.file"
	switch method {
	case auth.Trust, auth.Cert, auth.Peer:
		return authenticationError(at, method, reason)
	case auth.MD5:
		return at.authenticateMD5(auth.Verifier{}, reason)
	case auth.Password:
		if !o.allowsCleartext(at) && !at.local {
			// this call refuses the client without asking for a password, as it would for a listed
			// user
			return at.authenticateCleartext(false)
		}
		if _, err := at.requestPassword(wire.AppendAuthenticationCleartext(nil)); err != nil {
			return err
		}
		return at.finishPasswordCheck(false, reason)
	}
	_, err := at.authenticateSCRAM(auth.MockVerifier(at.auth.saltSeed, at.key.user, 0), reason)
	return err
}

// authenticationError returns the error that PostgreSQL reports when the given authentication
// method fails.
func authenticationError(at *Attempt, method auth.Method, reason string) error {
	name, ok := map[auth.Method]string{auth.Trust: `"trust"`, auth.Cert: "certificate", auth.Peer: "Peer"}[method]
	if !ok {
		return wrongPasswordError(at, reason)
	}
	return newLoginRefusedError(sqlstate.InvalidAuthorization, name+` authentication failed for user "`+at.key.user+`"`, reason)
}

// checkDatabaseAccess refuses an authenticated client if its database is not listed in the configuration,
// or does not allow the requested kind of replication connection.
func (at *Attempt) checkDatabaseAccess() error {
	switch {
	case at.Policy.Unlisted:
		return newLoginRefusedError(sqlstate.InvalidCatalogName, `database "`+at.Database+`" does not exist`, "the database is not listed in databases")
	case at.Replication != NoReplication && at.Policy.ReadOnly: // replication connections go to the leader, and can run SQL or create slots there
		return newLoginRefusedError(sqlstate.InvalidAuthorization, `replication connections to read-only database "`+at.Database+`" are not allowed`, "the database is read_only")
	case at.Replication == PhysicalReplication && at.Policy.ServerUser != "": // physical replication would expose the other databases too
		return newLoginRefusedError(sqlstate.InvalidAuthorization, `physical replication connections to database "`+at.Database+`" are not allowed`, "the database has a forced user")
	}
	return nil
}

// RequireTLS returns an error if the client uses TCP without TLS. It is the error that PostgreSQL
// reports if pg_hba.conf has no host line.
func (at *Attempt) RequireTLS() error {
	if at.tls != nil || !at.ip.IsValid() {
		return nil
	}
	return &wire.Error{
		Severity: "FATAL", Code: sqlstate.InvalidAuthorization,
		Message: `no pg_hba.conf entry for host "` + at.Address() + `", user "` + at.key.user + `", database "` + at.Database + `", no encryption`,
		Hint:    "The proxy accepts only encrypted connections (tls.mode: require). Connect with sslmode=require or a stricter mode.",
	}
}
