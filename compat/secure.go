package main

import (
	"context"
	"net/url"
	"os"
	"path/filepath"

	"github.com/jackc/pgx/v5"
)

// lsnproxy demo --secure passes the clients' connection settings in PGSSLMODE, PGSSLROOTCERT and
// PGPASSWORD. The server URLs contain the proxy's own credentials.

// grantPrivileges grants the clients' role the privileges that the test programs need beyond their
// own tables.
func grantPrivileges(ctx context.Context, leader string) error {
	c, err := pgx.Connect(ctx, leader)
	if err != nil {
		return err
	}
	defer c.Close(ctx)
	role := pgx.Identifier{os.Getenv("PGUSER")}.Sanitize()
	// DROP DATABASE WITH (FORCE) needs pg_signal_backend if autovacuum is running in that database.
	_, err = c.Exec(ctx, "ALTER ROLE "+role+" CREATEDB; GRANT CREATE ON DATABASE postgres TO "+role+"; GRANT pg_signal_backend TO "+role)
	return err
}

// secureProxyArgs returns the arguments for a proxy that requires TLS. That proxy reuses the demo
// proxy's certificate, which is in the same directory as the CA file.
func secureProxyArgs(server string) []string {
	caFile := os.Getenv("PGSSLROOTCERT")
	inCADir := func(name string) string { return filepath.Join(filepath.Dir(caFile), name) }
	var password string
	if u, err := url.Parse(server); err == nil {
		password, _ = u.User.Password()
	}
	return []string{
		"--set", "monitor.password=" + password, "--set", "servers.ca_file=" + caFile,
		"--set", "tls.mode=require", "--set", "tls.cert_file=" + inCADir("proxy.crt"), "--set", "tls.key_file=" + inCADir("proxy.key"),
	}
}

// environment returns the TLS-related environment variables for the client's program.
func (c client) environment() []string {
	if os.Getenv("PGSSLMODE") == "" {
		return []string{"PGSSLMODE=disable"}
	}
	// Node.js reads additional CA certificates from its own variable.
	env := []string{"NODE_EXTRA_CA_CERTS=" + os.Getenv("PGSSLROOTCERT")}
	if !c.noChannelBinding {
		env = append(env, "PGCHANNELBINDING=require")
	}
	return env
}
