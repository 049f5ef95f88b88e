package config

import (
	"slices"

	"github.com/lsnproxy/lsnproxy/internal/auth"
)

// authWarnings returns warnings about settings that admit remote clients without authentication or
// expose their passwords.
func (c *Config) authWarnings() (all []string) {
	if c.remoteAccess() == "" {
		return nil
	}
	trusts := func(r AuthRule) bool { return r.Method == auth.Trust }
	if c.Auth.Method == auth.Trust || slices.ContainsFunc(c.Auth.Rules, trusts) {
		all = append(all, "auth: "+c.remoteAccess()+" and the method trust is in use: "+
			"anyone who can reach the address can log in as any role for which the servers accept this proxy")
	}
	const exposed = "clients on other hosts may send their password unencrypted"
	if c.Auth.PasswordWithoutTLS {
		all = append(all, "auth.password_without_tls: "+exposed)
	}
	if rules, problem := c.ReadHBA(); problem == nil && rules.HBA != nil {
		for _, e := range rules.HBA.Entries {
			switch {
			case e.LocalOnly():
			case e.Method == auth.Trust && e.ClientCert == "":
				all = append(all, "auth.hba_file: "+e.Position+" admits clients on other hosts without authentication")
			case e.Method == auth.Password && e.AllowsPlainTCP() && c.TLS.Mode != "require":
				all = append(all, "auth.hba_file: "+e.Position+": "+exposed+"; use hostssl")
			}
		}
	}
	return all
}

// Recommendations returns advice that only "lsnproxy check" prints. The advice depends on the
// deployment, which the proxy cannot see, so a correct setup may get some too.
func (c *Config) Recommendations() (all []string) {
	if c.remoteAccess() != "" && c.Auth.HBAFile == "" {
		all = append(all, "auth.hba_file: the servers see only the proxy, so the limits in their pg_hba.conf on client addresses, hostssl and clientcert "+
			"do not apply to its clients. To enforce them, copy those lines into a file and name it in auth.hba_file")
	}
	if c.HTTP != "" && !c.HTTPTokenRequired && (c.HTTPToken != "" || !IsLoopback(c.HTTP)) {
		all = append(all, "http_token_required: commands from this host need no token, nor do those that a sidecar or tunnel passes on from 127.0.0.1. "+
			"Set http_token_required: true")
	}
	return all
}
