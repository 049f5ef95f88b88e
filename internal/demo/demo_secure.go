package demo

import (
	"context"
	"errors"
	"net"
	"os"
	"path/filepath"
	"slices"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/config"
	"github.com/lsnproxy/lsnproxy/pgcluster"
)

// appRole is the name and the password of the clients' role in a secure demo.
const appRole = "app"

// setUpSecurity prepares a secure demo. It creates the clients' role and configures the proxies
// with a certificate, verification of the servers' certificates and the monitor's password. The
// user's overrides take precedence.
func (d *demo) setUpSecurity(ctx context.Context) error {
	hosts := []string{"127.0.0.1", "localhost"}
	if host, _, _ := net.SplitHostPort(d.config.Listen); host != "" { // an empty host means all local addresses
		hosts = append(hosts, host)
	}
	cert, key, err := d.cluster.Authority().Issue("proxy", hosts...)
	if err != nil {
		return err
	}
	certFile, keyFile := filepath.Join(d.cluster.Dir(), "proxy.crt"), filepath.Join(d.cluster.Dir(), "proxy.key")
	if err := errors.Join(os.WriteFile(certFile, cert, 0o600), os.WriteFile(keyFile, key, 0o600)); err != nil {
		return err
	}
	d.Source.Overrides = slices.Concat([]string{
		"monitor.password=" + pgcluster.Password, "servers.tls=verify-full", "servers.ca_file=" + d.cluster.CAFile(),
		"tls.cert_file=" + certFile, "tls.key_file=" + keyFile,
	}, d.Source.Overrides)
	d.config, err = config.Load(d.Source)
	if err != nil {
		return err
	}
	_, err = backend.Ask(ctx, d.cluster.Leader().Addr(), d.superuserLogin(), `DO $$ BEGIN
		IF NOT EXISTS (SELECT FROM pg_roles WHERE rolname = '`+appRole+`') THEN CREATE ROLE `+appRole+` LOGIN; END IF;
		ALTER ROLE `+appRole+` PASSWORD '`+appRole+`';
		GRANT CREATE ON SCHEMA public TO `+appRole+`;
	END $$`)
	return err
}

// superuserLogin returns the superuser's login. It works for servers and proxies, whose
// certificates have the same CA.
func (d *demo) superuserLogin() backend.Login {
	login := backend.Login{User: "postgres", Database: "postgres"}
	if d.Secure {
		login.Password, login.TLS = pgcluster.Password, d.config.Servers.TLSOptions()
	}
	return login
}

// clientUser returns the role that clients log in as.
func (d *demo) clientUser() string {
	if d.Secure {
		return appRole
	}
	return "postgres"
}

// clientAuthEnv returns the libpq variables that clients of a secure demo need, as name=value.
func (d *demo) clientAuthEnv() []string {
	if !d.Secure {
		return nil
	}
	return []string{"PGPASSWORD=" + appRole, "PGSSLMODE=verify-full", "PGSSLROOTCERT=" + d.cluster.CAFile()}
}

// superuserPasswordPrefix returns the PGPASSWORD assignment to put before a superuser's shell
// command, or "" if no password is needed.
func (d *demo) superuserPasswordPrefix() string {
	if !d.Secure {
		return ""
	}
	return "PGPASSWORD=" + pgcluster.Password + " "
}
