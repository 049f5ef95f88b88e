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

// appRole is the role, and its password, that clients have in a secure demo.
const appRole = "app"

// setUpSecurity makes what a secure demo has besides its servers: the role, and a configuration in
// which the proxies show a certificate, check those of the servers and have a password. What
// was set goes over it.
func (d *demo) setUpSecurity(ctx context.Context) error {
	hosts := []string{"127.0.0.1", "localhost"}
	if host, _, _ := net.SplitHostPort(d.config.Listen); host != "" { // else all of this machine's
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
	if d.config, err = config.Load(d.Source); err != nil {
		return err
	}
	_, err = backend.Ask(ctx, d.cluster.Leader().Addr(), d.superuserLogin(), `DO $$ BEGIN
		IF NOT EXISTS (SELECT FROM pg_roles WHERE rolname = '`+appRole+`') THEN CREATE ROLE `+appRole+` LOGIN; END IF;
		ALTER ROLE `+appRole+` PASSWORD '`+appRole+`';
		GRANT CREATE ON SCHEMA public TO `+appRole+`;
	END $$`)
	return err
}

// superuserLogin is the superuser's, at servers and proxies: the same authority vouches for both.
func (d *demo) superuserLogin() backend.Login {
	login := backend.Login{User: "postgres", Database: "postgres"}
	if d.Secure {
		login.Password, login.TLS = pgcluster.Password, d.config.Servers.TLSOptions()
	}
	return login
}

// clientUser is who a client is.
func (d *demo) clientUser() string {
	if d.Secure {
		return appRole
	}
	return "postgres"
}

// clientAuthEnv is what libpq needs besides, as name=value.
func (d *demo) clientAuthEnv() []string {
	if !d.Secure {
		return nil
	}
	return []string{"PGPASSWORD=" + appRole, "PGSSLMODE=verify-full", "PGSSLROOTCERT=" + d.cluster.CAFile()}
}

// superuserPasswordPrefix stands in front of a command that the superuser gives.
func (d *demo) superuserPasswordPrefix() string {
	if !d.Secure {
		return ""
	}
	return "PGPASSWORD=" + pgcluster.Password + " "
}
