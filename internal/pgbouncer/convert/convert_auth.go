package convert

import (
	"cmp"
	"os"
	"regexp"
	"slices"
	"strings"

	"github.com/lsnproxy/lsnproxy/internal/auth"
	"github.com/lsnproxy/lsnproxy/internal/config"
	"github.com/lsnproxy/lsnproxy/internal/pgbouncer"
)

// bouncerAccess describes how PgBouncer authenticates clients.
type bouncerAccess struct {
	authType                        string
	authUser, authDBName, authQuery string            // the global settings
	secrets                         map[string]string // the content of auth_file, by user

	passwordless    bool // some client is authenticated by trust, cert or peer
	looksUp         bool // some database has an auth_user
	listedUsersOnly bool // auth.listed_users_only
}

// lookupUser returns the role that runs auth_query for clients of d, or "" if there is no lookup.
func (a *bouncerAccess) lookupUser(d pgbouncer.Entry) string {
	if a.authType == "any" {
		return ""
	}
	return cmp.Or(d.Parameters["auth_user"], a.authUser)
}

// defaultAuthQuery is PgBouncer's default, with the expiry check of its newer versions.
const defaultAuthQuery = "SELECT usename, CASE WHEN valuntil < now() THEN NULL ELSE passwd END FROM pg_catalog.pg_shadow WHERE usename = $1"

// catalogQuery matches an auth_query that reads only a shared catalog. Its result is the same in
// every database, and contains only roles.
var catalogQuery = regexp.MustCompile(`(?i)^select\s+(\w|\s|[,<>=]|now\(\))+\sfrom\s+(pg_catalog\.)?pg_(shadow|authid)\s+where\s+(\w|\s|[$<>=!']|now\(\))+;?$`)

// convertAuth sets the sections auth, console and monitor.
func (c *conversion) convertAuth() {
	a := &c.access
	a.authType = c.consumeKeywordSetting("auth_type", "md5", "scram-sha-256", "plain", "cert", "hba", "trust", "any")
	a.authUser, a.authDBName = c.consumeTextSetting("auth_user", ""), c.consumeTextSetting("auth_dbname", "")
	a.authQuery = c.consumeTextSetting("auth_query", defaultAuthQuery)
	a.looksUp = slices.ContainsFunc(c.from.Databases, func(d pgbouncer.Entry) bool { return a.lookupUser(d) != "" })
	// listed_users_only also applies to the console, for which PgBouncer runs auth_query only in
	// auth_dbname.
	a.listedUsersOnly = a.authType != "any" && (a.authUser == "" || a.authDBName == "")

	c.convertConsole()
	if hbaFile := c.consumePathSetting("auth_hba_file"); a.authType == "hba" {
		c.setOutputKey("auth.method", "reject")
		c.convertHBA(hbaFile)
	} else {
		c.setOutputKey("auth.method", c.convertMethod("auth_type = "+a.authType, a.authType))
	}
	if len(c.rules) > 0 {
		c.setOutputKey("auth.rules", c.rules)
	}
	c.convertUserlist()
	c.setOutputKey("auth.listed_users_only", a.listedUsersOnly)
	c.setOutputKey("auth.listed_databases_only", true)
	if a.looksUp {
		c.convertLookup()
	} else {
		c.setOutputKey("auth.lookup", "off")
		c.convertMonitor(c.monitorCandidates())
	}
	c.setOutputKey("replication.max_connections", 0)
	c.addNote("replication connections", "they are refused, as by PgBouncer before 1.23; raise replication.max_connections to allow them")
}

// convertMethod returns the lsnproxy authentication method that admits the same clients as the
// given PgBouncer method. It never returns "auto" or "password", because with those a server could
// admit clients that PgBouncer refuses.
func (c *conversion) convertMethod(what, method string) string {
	switch method {
	case "any":
		return "trust"
	case "plain", "password":
		c.addNote(what, "clients authenticate with the same passwords by md5 or SCRAM, not in cleartext. "+
			"This also works for users with a SCRAM secret, whom PgBouncer accepts but may then fail to log in to the server")
		return "md5"
	case "trust", "cert", "peer":
		c.access.passwordless = true
		if c.access.looksUp {
			c.addRefusal(what, "with auth_user, PgBouncer admits only the users that auth_query returns, and lsnproxy does not run the query for the method "+
				method+"; list the users in auth_file and remove auth_user")
		}
		if method == "cert" {
			c.addNote(what, "lsnproxy compares the user name with the common name of the certificate, not with its alternative names; see users[].certificates")
		}
	}
	return method
}

func (c *conversion) convertConsole() {
	admins, watchers := splitList(c.consumeTextSetting("admin_users", "")), splitList(c.consumeTextSetting("stats_users", ""))
	if slices.Contains(admins, "*") || slices.Contains(watchers, "*") {
		c.addRefusal("admin_users and stats_users", "* is a user name for PgBouncer and a wildcard for lsnproxy; remove it")
	}
	if c.access.authType == "any" { // PgBouncer then lets every user name read the console
		watchers = []string{"*"}
	}
	c.setOutputKey("console.database", config.PgBouncerConsole)
	if len(admins) > 0 {
		c.setOutputKey("console.users", admins)
	}
	if len(watchers) > 0 {
		c.setOutputKey("console.watchers", watchers)
	}
	if _, hasWildcard := c.findDatabase(config.PgBouncerConsole); hasWildcard && len(admins)+len(watchers) == 0 {
		// Without a console, the wildcard database entry would match the name of PgBouncer's
		// console.
		c.rules = append(c.rules, map[string]any{"databases": []string{config.PgBouncerConsole}, "method": "reject"})
	}
}

// convertUserlist sets auth.file, if lsnproxy reads the same users from it as PgBouncer.
func (c *conversion) convertUserlist() {
	file := c.consumePathSetting("auth_file")
	if c.options.Userlist != "" {
		file = absolutePath(c.options.Userlist)
	}
	switch {
	case c.access.authType == "any": // PgBouncer does not load the file
		return
	case file == "":
		if !c.access.looksUp {
			c.addRefusal("auth_file", "neither it nor auth_user is set, so no client can log in; pass the user list as the second argument")
		}
		return
	}
	c.setOutputKey("auth.file", file)
	text, err := os.ReadFile(file)
	if err != nil {
		c.addRefusal("auth_file", err.Error()+"; pass the user list as the second argument")
		return
	}
	if err = pgbouncer.CheckUserlist(text); err == nil {
		c.access.secrets, err = auth.ParseUserlist(text)
	}
	if err != nil {
		c.addRefusal("auth_file "+file, err.Error())
	}
	for _, user := range sortedNames(c.access.secrets) {
		switch a := &c.access; {
		case a.secrets[user] != "":
		case a.looksUp:
			c.addRefusal("auth_file", "PgBouncer refuses "+user+", whose password is empty, and lsnproxy would look the password up; "+
				"set the password, or remove the line to accept that")
		case a.authType == "scram-sha-256", a.authType == "hba":
			c.addNote("auth_file", "the password of "+user+" is empty; PgBouncer can accept that with scram-sha-256, and lsnproxy, like PostgreSQL, does not")
		}
	}
}

// findDatabase translates the name that clients use for a database into its name on the servers.
func (c *conversion) findDatabase(name string) (dbname string, found bool) {
	for _, wanted := range []string{name, "*"} {
		for _, d := range c.from.Databases {
			if d.Name == wanted {
				return cmp.Or(d.Parameters["dbname"], name), true
			}
		}
	}
	return "", false
}

// serverDatabase returns the database on the servers; "" if it is the one that the client names.
func serverDatabase(d pgbouncer.Entry) string {
	if d.Name == "*" {
		return d.Parameters["dbname"]
	}
	return cmp.Or(d.Parameters["dbname"], d.Name)
}

// convertLookup converts auth_user and auth_query. PgBouncer can run another query, as another
// role and in another database, for each entry. lsnproxy runs one query on the monitor's connection.
func (c *conversion) convertLookup() {
	a := &c.access
	var users, queries, databases []string
	forced := false
	for _, d := range c.from.Databases {
		if a.lookupUser(d) == "" {
			continue
		}
		database := serverDatabase(d)
		if name := cmp.Or(d.Parameters["auth_dbname"], a.authDBName); name != "" {
			var found bool
			if database, found = c.findDatabase(name); !found {
				c.addRefusal("database "+d.Name, "auth_dbname "+name+" has no entry in [databases]")
			}
		}
		users, queries = append(users, a.lookupUser(d)), append(queries, cmp.Or(d.Parameters["auth_query"], a.authQuery))
		databases, forced = append(databases, database), forced || d.Parameters["user"] != ""
	}
	if !a.listedUsersOnly { // the console looks users up with the global settings
		database, _ := c.findDatabase(a.authDBName)
		users, queries, databases = append(users, a.authUser), append(queries, a.authQuery), append(databases, database)
	}
	differ := func(all []string) bool { return slices.Min(all) != slices.Max(all) }
	query := queries[0]
	switch {
	case differ(users), differ(queries):
		c.addRefusal("auth_user and auth_query", "they differ between databases, and lsnproxy runs one query as one role; use the same for all entries")
	case !strings.Contains(query, "$1"):
		c.addRefusal("auth_query", "want a query in which $1 is the user name")
	case catalogQuery.MatchString(query):
	case differ(databases), databases[0] == "":
		c.addRefusal("auth_query", "PgBouncer runs it in each client's database, and lsnproxy in one; if it returns the same in all of them, set auth_dbname")
	case forced:
		c.addRefusal("auth_query", "with user= it can admit names that are not roles, and lsnproxy looks up only roles; list those users in auth_file")
	default:
		c.addNote("auth_query", "lsnproxy admits a name that it returns only if a role has that name")
	}
	c.setOutputKey("auth.lookup", query)
	c.convertMonitor([]monitorLogin{{user: users[0], database: cmp.Or(databases...)}})
}

// monitorLogin is a login that PgBouncer could use on the servers.
type monitorLogin struct {
	user, database string
	password       string // set if the login comes from a database entry's user parameter; if empty, auth_file has the password
}

// monitorCandidates lists the known logins. Console users are last, because they are often not roles.
func (c *conversion) monitorCandidates() (all []monitorLogin) {
	var own []string // the databases in which clients use their own role
	for _, d := range c.from.Databases {
		if user := d.Parameters["user"]; user != "" {
			all = append(all, monitorLogin{user, serverDatabase(d), d.Parameters["password"]})
		} else {
			own = append(own, serverDatabase(d))
		}
	}
	if len(own) == 0 {
		return all
	}
	console := splitList(c.from.Settings["admin_users"] + "," + c.from.Settings["stats_users"])
	others := slices.DeleteFunc(sortedNames(c.access.secrets), func(user string) bool { return slices.Contains(console, user) })
	for _, user := range slices.Concat(others, console) {
		if _, listed := c.access.secrets[user]; listed {
			all = append(all, monitorLogin{user: user, database: cmp.Or(own...)})
		}
	}
	return all
}

// convertMonitor chooses the login for the proxy's own monitoring queries. Without one, the proxy
// finds no leader and serves no client.
func (c *conversion) convertMonitor(candidates []monitorLogin) {
	withPassword := func(kind auth.Method) int {
		return slices.IndexFunc(candidates, func(l monitorLogin) bool {
			return passwordKind(cmp.Or(l.password, c.access.secrets[l.user])) == kind
		})
	}
	i := withPassword(auth.Password)
	if i < 0 && !slices.ContainsFunc(candidates, func(l monitorLogin) bool { return cmp.Or(l.password, c.access.secrets[l.user]) != "" }) {
		i = withPassword("") // PgBouncer has no password at all, so the servers trust it
	}
	var login monitorLogin
	if len(candidates) > 0 {
		login = candidates[max(i, 0)]
	}
	switch o := c.options; {
	case o.MonitorUser != "":
		login.user, login.password = o.MonitorUser, ""
	case o.MonitorPasswordFile != "":
		c.addRefusal("--monitor-password-file", "it needs --monitor-user")
	case i >= 0:
		c.addNote("monitor.user", "the proxy monitors the servers as "+login.user+"; give it a role of its own as docs/privileges.md describes")
	case len(candidates) > 0 || len(c.refusals) == 0: // with no candidates and an earlier refusal, the missing login is only a consequence of that refusal
		c.addRefusal("monitor.user", "lsnproxy needs a role with a plain password to monitor the servers, and these files contain none; "+
			"pass --monitor-user and --monitor-password-file")
	}
	c.setOutputText("monitor.user", login.user)
	c.setOutputText("monitor.password", login.password)
	if file := c.options.MonitorPasswordFile; file != "" {
		c.setOutputKey("monitor.password_file", absolutePath(file))
	}
	c.setOutputText("monitor.database", login.database)
}

// passwordKind returns auth.Password, auth.MD5, auth.SCRAM, or "" for an empty password.
func passwordKind(password string) auth.Method {
	v, err := auth.ParseVerifier(password)
	if err != nil { // only a malformed SCRAM secret is an error
		return auth.SCRAM
	}
	return v.Method()
}
