package rejoin

import (
	"context"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/lsnproxy/lsnproxy/internal/pgops"
)

// buildPrimaryConninfo returns the primary_conninfo to write. From PostgreSQL 17 on, it names a database,
// in which the server synchronizes failover slots.
func (j *job) buildPrimaryConninfo(ctx context.Context, existingConninfo string) pgops.Conninfo {
	c := j.choosePrimaryConninfo(ctx, existingConninfo)
	if name := c.Get("dbname"); j.major >= 17 && (name == "" || name == "replication") {
		return c.With("dbname", j.leader.info.Get("dbname"))
	}
	return c
}

// choosePrimaryConninfo prefers a value that works with the server's own variables, which a service
// manager gives it again at each start. Otherwise it takes one that works with this process's.
func (j *job) choosePrimaryConninfo(ctx context.Context, existingConninfo string) pgops.Conninfo {
	kept, source := j.leader.listPrimaryConninfos(existingConninfo)
	if len(j.Env) > 0 && kept.Get("sslpassword") == "" { // canLogInAsServer cannot try that
		for _, c := range []pgops.Conninfo{kept, source, j.addPasswordIfFileIsNoUse(source)} {
			if c != nil && j.canLogInAsServer(ctx, c) {
				return c
			}
		}
		j.Log.Warn("could not log in to the leader with the server's variables; its service may need those that lsnproxy has for the login")
	}
	j.needsLoginVariables = len(j.Env) > 0
	if kept != nil && j.leader.canLogIn(ctx, kept) {
		return kept
	}
	return source
}

// listPrimaryConninfos returns the server's existing value with the leader's address, or nil, and the value for
// Rejoin.Source. Both have the server's application_name, unless Source sets one.
func (s *leaderConn) listPrimaryConninfos(existingConninfo string) (kept, source pgops.Conninfo) {
	source = s.info.Without("dbname")
	host := s.info.Get("host")
	isOneHost := host != "" && !strings.Contains(host, ",")
	if isOneHost && source.Get("port") == "" { // the server's PGPORT is its own port
		source = append(source, pgops.Keyword{Name: "port", Value: strconv.Itoa(int(s.conn.Config().Port))})
	}
	was, invalid := pgops.ParseConninfo(existingConninfo) // an invalid value may still have the server's name
	if name := was.Get("application_name"); name != "" && source.Get("application_name") == "" {
		source = append(source, pgops.Keyword{Name: "application_name", Value: name})
	}
	if invalid != nil || !isOneHost || s.info.Get("hostaddr") != "" || was.Get("user") == "" {
		return nil, source
	}
	kept = was.WithHost(host, source.Get("port"))
	if name := source.Get("application_name"); name != "" {
		kept = kept.With("application_name", name)
	}
	return kept, source
}

// addPasswordIfFileIsNoUse returns nil unless the server cannot take the password from its file. A
// password in the configuration reaches every backup, so it is the last choice.
func (j *job) addPasswordIfFileIsNoUse(c pgops.Conninfo) pgops.Conninfo {
	password := j.leader.conn.Config().Password
	if password == "" || c.Get("password") != "" || !hasVariable(j.Env, "PGPASSWORD") && j.seesPasswordFile(c) {
		return nil
	}
	return c.Without("passfile").With("password", password)
}

// seesPasswordFile is false if the server runs in another container, which lacks the file that c names.
func (j *job) seesPasswordFile(c pgops.Conninfo) bool {
	file, root := c.Get("passfile"), j.findServerRoot()
	if !strings.HasPrefix(file, "/") || root == "" || root == "/" {
		return true
	}
	found, err := openInRoot(file, root, unix.O_PATH)
	if err == nil {
		_ = found.Close() // nothing was written
	}
	return !os.IsNotExist(err)
}

// canLogInAsServer logs in as the WAL receiver does: in the data directory, and with the password for the database "replication".
func (j *job) canLogInAsServer(ctx context.Context, c pgops.Conninfo) bool {
	var extra []string
	switch password := c.Get("password"); {
	case c.Get("sslpassword") != "":
		return false // it would appear in the list of processes
	case password != "":
		extra = []string{"PGPASSWORD=" + password}
	case !j.seesPasswordFile(c): // psql would find this process's
		c = c.With("passfile", "/nonexistent")
	}
	c = c.With("replication", "true").With("dbname", "replication")
	cmd := j.buildServerCommand("psql", "--no-psqlrc", "--no-password", "--file="+os.DevNull, "--dbname="+formatForProgram(c, "psql"))
	cmd.Dir = j.data
	_, err := j.runCommand(ctx, cmd, extra, "psql")
	return err == nil
}

// canLogIn tries a replication connection with this process's variables.
func (s *leaderConn) canLogIn(ctx context.Context, c pgops.Conninfo) bool {
	conn, err := connect(ctx, c, "true")
	if err != nil {
		return false
	}
	pgops.CloseConn(conn)
	return (&leaderConn{Rejoin: s.Rejoin, conn: conn, info: c.With("replication", "true")}).checkWithLibpq(ctx) == nil
}

// loginVariable matches the variables with which libpq finds passwords, certificates and services.
var loginVariable = regexp.MustCompile(`^(?:PG(?:PASS|SSL|GSS|KRB|CHANNELBINDING|SERVICE|SYSCONFDIR)|KRB5|SSL_CERT_|HOME$)`)

// addLoginVariables returns the server's variables, with those of this process for a login that it lacks. The
// server's PGPASSWORD is dropped, because it would override a password file.
func addLoginVariables(serverEnv, own []string) []string {
	env := slices.DeleteFunc(slices.Clone(serverEnv), func(variable string) bool { return strings.HasPrefix(variable, "PGPASSWORD=") })
	return AddMissingVariables(env, own, loginVariable.MatchString)
}
