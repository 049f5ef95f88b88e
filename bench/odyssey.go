package bench

import (
	"context"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"

	"github.com/lsnproxy/lsnproxy/bench/internal/process"
)

// startOdyssey starts Odyssey in front of the leader only, because Odyssey does not split reads
// from writes.
func (l *systemSet) startOdyssey(ctx context.Context, o Options, leader string) error {
	s := &system{name: Odyssey, appliesTo: allCells, note: fmt.Sprintf("%d server connections in transaction pooling", o.Pool)}
	return l.startSystem(ctx, s, func(listen string) (*process.Process, error) {
		base := filepath.Join(l.dir, "odyssey")
		if err := os.WriteFile(base+".conf", []byte(l.odysseyConfig(o, listen, leader)), 0o600); err != nil {
			return nil, err
		}
		return process.Start(exec.Command(o.Odyssey, base+".conf"), nil, base+".log")
	}, s.checkLogin)
}

func (l *systemSet) odysseyConfig(o Options, listen, leader string) string {
	host, port, _ := net.SplitHostPort(listen) // both addresses are generated, so they are valid
	toHost, toPort, _ := net.SplitHostPort(leader)
	sockets, listener, login := "", fmt.Sprintf("host %q", host), `authentication "none"`
	if o.Sockets {
		sockets, listener = fmt.Sprintf("unix_socket_dir %q\nunix_socket_mode \"0666\"", l.socketDir), ""
	}
	if o.TLS {
		listener += fmt.Sprintf("\ntls \"require\"\ntls_cert_file %q\ntls_key_file %q", l.certificate, l.key)
	}
	if o.Password {
		login = fmt.Sprintf("authentication \"scram-sha-256\"\npassword %q", password)
	}
	return fmt.Sprintf(`daemonize no
locks_dir %q
log_format "%%l %%m\n"
log_to_stdout yes
log_session no
log_stats no
workers %d
%s
listen {
	port %s
	backlog 4096
	%s
}
storage "leader" {
	type "remote"
	host %q
	port %s
}
database "postgres" {
	user "postgres" {
		%s
		storage "leader"
		pool "transaction"
		pool_size %d
		pool_discard no
		pool_reserve_prepared_statement yes
	}
}
`, l.dir, peerThreads(), sockets, port, listener, toHost, toPort, login, o.Pool)
}
