package rejoin

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"

	"github.com/jackc/pgx/v5"

	"github.com/lsnproxy/lsnproxy/internal/pgops"
)

// runClientProgram runs a PostgreSQL client program against the leader, passing the connection string in
// the given command-line option. The password goes in the environment, where other users cannot see
// it.
func (s *leaderConn) runClientProgram(ctx context.Context, program, conninfoFlag string, args ...string) (string, error) {
	env := []string{"LC_ALL=C"}
	if password := s.conn.Config().Password; password != "" {
		env = append(env, "PGPASSWORD="+password)
	}
	out, err := s.runProgramWithEnv(ctx, env, program, append(args, conninfoFlag+"="+formatForProgram(s.info, program))...)
	return out.combined, err
}

// formatForProgram returns a connection string for a command line, so without its password. It names the
// program, which could otherwise take the standby's name from PGAPPNAME or a service file.
func formatForProgram(c pgops.Conninfo, program string) string {
	c = c.Without("password").With("application_name", program)
	for _, k := range networkTimeouts {
		if c.Get(k.Name) == "" {
			c = append(c, k)
		}
	}
	return c.String()
}

// ErrConninfo means that PostgreSQL's programs cannot use a connection string that works with pgx.
var ErrConninfo = errors.New("PostgreSQL's programs cannot connect")

// checkWithLibpq repeats the connection with psql, because pgx ignores the keywords that it does not know.
func (s *leaderConn) checkWithLibpq(ctx context.Context) error {
	const connectionFailed = 2
	if s.info.Get("sslpassword") != "" {
		return nil // it would appear in the list of processes
	}
	out, err := s.runClientProgram(ctx, "psql", "--dbname", "--no-psqlrc", "--no-password", "--file="+os.DevNull)
	// Only the first attempt counts, because libpq may try again without TLS. A server that refuses it may be full.
	reason := failureReason(out)
	if exit, ok := errors.AsType[*exec.ExitError](err); ok && exit.ExitCode() == connectionFailed && !strings.Contains(reason, "FATAL:") {
		return fmt.Errorf("%w: %s", ErrConninfo, reason)
	}
	return nil
}

// parseLeaderConninfo parses a connection string and adds the values that libpq would take from the
// environment, because the server will not inherit this environment. The database defaults to
// postgres, since libpq's default, the user's name, rarely exists.
func parseLeaderConninfo(text string) (pgops.Conninfo, error) {
	c, err := pgops.ParseConninfo(text)
	if err != nil {
		return nil, errors.New(strings.Replace(err.Error(), "primary_conninfo", "the connection string", 1))
	}
	for _, d := range []struct{ name, variable, value string }{
		{"host", "PGHOST", ""},
		{"port", "PGPORT", ""},
		{"user", "PGUSER", ""},
		{"password", "PGPASSWORD", ""},
		{"passfile", "PGPASSFILE", ""},
		{"dbname", "PGDATABASE", "postgres"},
		{"sslmode", "PGSSLMODE", ""},
		{"sslcert", "PGSSLCERT", ""},
		{"sslkey", "PGSSLKEY", ""},
		{"sslrootcert", "PGSSLROOTCERT", ""},
		{"sslcrl", "PGSSLCRL", ""},
		{"sslnegotiation", "PGSSLNEGOTIATION", ""},
		{"channel_binding", "PGCHANNELBINDING", ""},
	} {
		value := os.Getenv(d.variable)
		if value == "" {
			value = d.value
		}
		if value != "" && c.Get(d.name) == "" && (d.name != "host" || c.Get("hostaddr") == "") {
			c = append(c, pgops.Keyword{Name: d.name, Value: value})
		}
	}
	if file, err := filepath.Abs(c.Get("passfile")); err == nil && c.Get("passfile") != "" { // the server has another working directory
		c = c.With("passfile", file)
	}
	home, err := os.UserHomeDir()
	if file := filepath.Join(home, ".pgpass"); err == nil && c.Get("password") == "" && c.Get("passfile") == "" {
		if _, err := os.Stat(file); err == nil {
			c = append(c, pgops.Keyword{Name: "passfile", Value: file})
		}
	}
	return c, nil
}

func connect(ctx context.Context, c pgops.Conninfo, replication string) (*pgx.Conn, error) {
	return pgops.Connect(ctx, c, "lsnproxy-rejoin", replication)
}
