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

// app is the role, and its password, that clients have in a secure demo.
const app = "app"

// fortify makes what a secure demo has besides its servers: the role, and a configuration in
// which the proxies show a certificate, check those of the servers and have a password. What
// was set goes over it.
func (d *demo) fortify(ctx context.Context) error {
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
	_, err = backend.Ask(ctx, d.cluster.Leader().Addr(), d.login(), `DO $$ BEGIN
		IF NOT EXISTS (SELECT FROM pg_roles WHERE rolname = '`+app+`') THEN CREATE ROLE `+app+` LOGIN; END IF;
		ALTER ROLE `+app+` PASSWORD '`+app+`';
		GRANT CREATE ON SCHEMA public TO `+app+`;
	END $$`)
	return err
}

// login is the superuser's, at servers and proxies: the same authority vouches for both.
func (d *demo) login() backend.Login {
	login := backend.Login{User: "postgres", Database: "postgres"}
	if d.Secure {
		login.Password, login.TLS = pgcluster.Password, d.config.Servers.TLSOptions()
	}
	return login
}

// user is who a client is.
func (d *demo) user() string {
	if d.Secure {
		return app
	}
	return "postgres"
}

// identity is what libpq needs besides, as name=value.
func (d *demo) identity() []string {
	if !d.Secure {
		return nil
	}
	return []string{"PGPASSWORD=" + app, "PGSSLMODE=verify-full", "PGSSLROOTCERT=" + d.cluster.CAFile()}
}

// password stands in front of a command that the superuser gives.
func (d *demo) password() string {
	if !d.Secure {
		return ""
	}
	return "PGPASSWORD=" + pgcluster.Password + " "
}
