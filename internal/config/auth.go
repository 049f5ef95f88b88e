package config

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/auth"
	"github.com/lsnproxy/lsnproxy/session"
)

// Auth is the auth section: how clients authenticate.
type Auth struct {
	Method      auth.Method   `mapstructure:"method"` // used if no rule matches
	Rules       []AuthRule    `mapstructure:"rules"`
	Lookup      string        `mapstructure:"lookup"` // auto, off, or a query with $1
	File        string        `mapstructure:"file"`   // optional; like PgBouncer's userlist.txt
	Recheck     time.Duration `mapstructure:"recheck"`
	MaxUnproven int           `mapstructure:"max_unproven"` // limit on unauthenticated clients; 0 means max_clients/4

	HBAFile   string `mapstructure:"hba_file"`   // optional; like pg_hba.conf, replaces Method and Rules
	IdentFile string `mapstructure:"ident_file"` // like pg_ident.conf

	ListedUsersOnly     bool `mapstructure:"listed_users_only"`
	ListedDatabasesOnly bool `mapstructure:"listed_databases_only"`
	PasswordWithoutTLS  bool `mapstructure:"password_without_tls"`
}

// AuthRule is like a line of pg_hba.conf. An omitted field matches every connection.
type AuthRule struct {
	Databases  []string        `mapstructure:"databases"`
	Users      []string        `mapstructure:"users"`
	Addresses  []string        `mapstructure:"addresses"`
	TLS        *bool           `mapstructure:"tls"`
	Method     auth.Method     `mapstructure:"method"`
	ClientCert auth.ClientCert `mapstructure:"clientcert"`
}

func authDefaults() Auth {
	return Auth{Method: auth.Auto, Lookup: "auto", Recheck: 30 * time.Second}
}

var authMethods = []auth.Method{auth.Auto, auth.SCRAM, auth.MD5, auth.Password, auth.Cert, auth.Trust, auth.Reject}

func checkMethod(problems *Problems, key string, m auth.Method) {
	if !slices.Contains(authMethods, m) {
		problems.add(key, "want auto, scram-sha-256, md5, password, cert, trust or reject, not %q", m)
	}
}

func (c *Config) checkAuth(problems *Problems) {
	a := &c.Auth
	checkMethod(problems, "auth.method", a.Method)
	for i, r := range a.Rules {
		key := fmt.Sprintf("auth.rules[%d].", i)
		if r.Method != auth.Peer {
			checkMethod(problems, key+"method", r.Method)
		} else if !slices.Equal(r.Addresses, []string{"local"}) {
			problems.add(key+"addresses", "peer is for Unix sockets only: want local")
		}
		c.checkClientCert(problems, key+"clientcert", r.ClientCert)
		checkPlainNames(problems, key+"databases", r.Databases, "@/", "samerole", "samegroup")
		checkPlainNames(problems, key+"users", r.Users, "+@/")
		for j, address := range r.Addresses {
			if _, err := parseNetwork(address); err != nil {
				problems.add(fmt.Sprintf("%saddresses[%d]", key, j), "want an address or a network, like 10.0.0.0/8, or local, not %q", address)
			}
		}
	}
	if a.Lookup != "auto" && a.Lookup != "off" && !strings.Contains(a.Lookup, "$1") {
		problems.add("auth.lookup", "want auto, off, or a query in which $1 is the user")
	}
	if _, err := a.ReadSecrets(); err != nil {
		problems.add("auth.file", "%v", err)
	}
	c.checkHBA(problems)
	c.checkForcedUsers(problems)
	if a.Recheck <= 0 {
		problems.add("auth.recheck", "must be greater than 0, not %v", a.Recheck)
	}
	checkAtLeast(problems, "auth.max_unproven", 0, &a.MaxUnproven)

	checkNotPasswordHash(problems, "monitor.password", c.Monitor.Password)
	checkNotPasswordHash(problems, "failover.password", c.Failover.Password)
	for i, u := range c.Users {
		checkNotPasswordHash(problems, fmt.Sprintf("users[%d].password", i), u.Password)
	}
}

// checkPlainNames rejects names that have a special meaning in pg_hba.conf, because they are
// keywords or begin with a special character. In auth.rules such a name would be taken literally,
// and the rule would never match.
func checkPlainNames(problems *Problems, key string, names []string, prefixes string, keywords ...string) {
	for i, name := range names {
		if strings.IndexAny(name, prefixes) == 0 || slices.Contains(keywords, name) {
			problems.add(fmt.Sprintf("%s[%d]", key, i), "%q is pg_hba.conf syntax that auth.rules does not support: use auth.hba_file", name)
		}
	}
}

func (c *Config) checkClientCert(problems *Problems, key string, value auth.ClientCert) {
	switch {
	case value == "":
	case value != auth.VerifyCA && value != auth.VerifyFull:
		problems.add(key, "want verify-ca or verify-full, not %q", value)
	case c.TLS.ClientCAFile == "":
		problems.add(key, "needs tls.client_ca_file")
	case !c.OffersTLS():
		problems.add(key, "needs TLS with clients: set tls.cert_file and tls.key_file, and a tls.mode other than off")
	}
}

func (c *Config) checkHBA(problems *Problems) {
	switch a := &c.Auth; {
	case a.HBAFile == "" && a.IdentFile != "":
		problems.add("auth.ident_file", "needs auth.hba_file")
	case a.HBAFile != "" && len(a.Rules) > 0:
		problems.add("auth.rules", "cannot be combined with auth.hba_file")
	case a.HBAFile != "" && a.Method != auth.Auto:
		problems.add("auth.method", "cannot be combined with auth.hba_file, which refuses clients that match no entry")
	}
	if _, problem := c.ReadHBA(); problem != nil {
		problems.add(problem.Key, "%s", problem.Message)
	}
}

// checkNotPasswordHash reports a SCRAM verifier or md5 hash in a key that needs a cleartext
// password.
func checkNotPasswordHash(problems *Problems, key, password string) {
	if v, err := auth.ParseVerifier(password); err == nil && (v.Method() == auth.SCRAM || v.Method() == auth.MD5) {
		problems.add(key, "this is a password hash (pg_authid.rolpassword), which cannot be used to log in to a server. "+
			"Use the password itself; the password hashes of clients belong in auth.file")
	}
}

// parseNetwork parses an IP address or a CIDR network. For "local", which means the Unix socket, it
// returns the zero Prefix.
func parseNetwork(text string) (netip.Prefix, error) {
	if text == "local" {
		return netip.Prefix{}, nil
	}
	if strings.Contains(text, "/") {
		return netip.ParsePrefix(text)
	}
	address, err := netip.ParseAddr(text)
	if err != nil {
		return netip.Prefix{}, err
	}
	return netip.PrefixFrom(address, address.BitLen()), nil
}

// ReadSecrets returns the passwords and password hashes in auth.file by user, or nil if that key is
// not set.
func (a *Auth) ReadSecrets() (map[string]string, error) {
	u, err := a.ReadUserlist()
	return u.Secrets, err
}

// AuthOptions returns the authentication options for package session. The configuration must be
// valid.
func (c *Config) AuthOptions(files AuthFiles) session.Auth {
	certificates, systemUsers := make(map[string][]string), make(map[string][]string)
	for _, u := range c.Users {
		certificates[u.Name], systemUsers[u.Name] = u.Certificates, u.SystemUsers
	}
	return session.Auth{
		Method: c.Auth.Method, Rules: c.Auth.ParsedRules(), Lookup: c.Auth.Lookup, Secrets: files.Secrets, Certificates: certificates, SystemUsers: systemUsers,
		Recheck: c.Auth.Recheck, Strangers: c.Auth.MaxUnproven,
		HBA: files.HBA, UserMaps: files.UserMaps,
		ListedUsersOnly: c.Auth.ListedUsersOnly, ClientCert: c.TLS.ClientCert, PasswordWithoutTLS: c.Auth.PasswordWithoutTLS,
	}
}

// ParsedRules returns auth.rules with their addresses parsed. The configuration must be valid.
func (a *Auth) ParsedRules() []auth.Rule {
	var all []auth.Rule
	for _, r := range a.Rules {
		rule := auth.Rule{Databases: r.Databases, Users: r.Users, TLS: r.TLS, Method: r.Method, ClientCert: r.ClientCert}
		for _, address := range r.Addresses {
			p, _ := parseNetwork(address)
			rule.Addresses = append(rule.Addresses, p)
		}
		all = append(all, rule)
	}
	return all
}
