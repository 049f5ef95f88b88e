package bench

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"

	"github.com/lsnproxy/lsnproxy/bench/internal/process"
	"github.com/lsnproxy/lsnproxy/pgcluster"
)

// startPgDog starts PgDog in front of all servers, configured to send reads to the followers.
func (l *systemSet) startPgDog(ctx context.Context, o Options, c *pgcluster.Cluster) error {
	if o.Sockets {
		return errors.New("pgdog does not support Unix sockets")
	}
	each, note := o.poolSizePerServer(c)
	s := &system{name: PgDog, appliesTo: allCells, note: note}
	return l.startSystem(ctx, s, func(listen string) (*process.Process, error) {
		method := "trust"
		if o.Password {
			method = "scram"
		}
		host, port, _ := net.SplitHostPort(listen) // a generated address is valid
		text := fmt.Sprintf(`[general]
host = %q
port = %s
workers = %d
default_pool_size = %d
read_write_split = "exclude_primary"
auth_type = %q
log_connections = false
log_disconnections = false
`, host, port, peerThreads(), each, method)
		if o.TLS {
			text += fmt.Sprintf("tls_certificate = %q\ntls_private_key = %q\n", l.certificate, l.key)
		}
		for _, n := range c.Nodes() {
			role := "replica"
			if n == c.Leader() {
				role = "primary"
			}
			host, port, _ := net.SplitHostPort(n.ServerAddr()) // a generated address is valid
			text += fmt.Sprintf("[[databases]]\nname = \"postgres\"\nhost = %q\nport = %s\nrole = %q\n", host, port, role)
		}
		users := fmt.Sprintf("[[users]]\nname = \"postgres\"\ndatabase = \"postgres\"\npassword = %q\n", password)
		base := filepath.Join(l.dir, "pgdog")
		if err := errors.Join(os.WriteFile(base+".toml", []byte(text), 0o600), os.WriteFile(base+".users.toml", []byte(users), 0o600)); err != nil {
			return nil, err
		}
		return process.Start(exec.Command(o.PgDog, "--config", base+".toml", "--users", base+".users.toml"), nil, base+".log")
	}, s.checkLogin)
}
