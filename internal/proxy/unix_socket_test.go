package proxy

import (
	"errors"
	"io"
	"io/fs"
	"net"
	"os"
	"os/user"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/lsnproxy/lsnproxy/internal/config"
	"github.com/lsnproxy/lsnproxy/internal/testkit/proxytest"
	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// TestUnixSockets checks that clients can connect by Unix socket and by TCP, that the proxy reaches
// a server by Unix socket, and that peer authentication works.
func TestUnixSockets(t *testing.T) {
	cluster := pgtest.Start(t, pgcluster.Options{})
	dir, err := os.MkdirTemp("", "lsnproxy-") // the path of t.TempDir may be too long for a socket
	pgtest.Must(t, err)
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	server := forwardUnixSocket(t, dir, cluster.Leader())

	osUser, err := user.Current()
	pgtest.Must(t, err)
	c := mustLoad(t, config.Source{Nodes: []string{server}, File: proxytest.WriteFile(t, `
listen: 127.0.0.1:0
http: ""
unix_socket: {dir: `+dir+`, mode: 0700, group: `+osUser.Gid+`}
auth: {rules: [{addresses: local, method: peer}, {addresses: 127.0.0.1, method: trust}]}
users: {name: postgres, system_users: `+osUser.Username+`}
`)})
	p, err := startProxy(c, config.NewLogger(c.Log, c.Log.Level, io.Discard))
	pgtest.Must(t, err)
	closing := sync.OnceFunc(func() { p.Close(time.Second) })
	defer closing()
	_, port, _ := net.SplitHostPort(p.clientListener.Addr().String())
	file := filepath.Join(dir, ".s.PGSQL."+port)
	if info, err := os.Stat(file); err != nil || info.Mode().Perm() != 0o700 {
		t.Errorf("the socket: %v, %v", info, err)
	}
	for address, want := range map[string]string{
		"host=" + dir + " user=postgres":               "",
		"host=" + dir + " user=other":                  `Peer authentication failed for user "other" (SQLSTATE 28000)`,
		"host=127.0.0.1 sslmode=disable user=postgres": "",
	} {
		conn, err := pgx.Connect(pgtest.Soon(t), address+" dbname=postgres port="+port)
		if err == nil {
			_, err = conn.Exec(t.Context(), "SELECT 1")
			_ = conn.Close(t.Context())
		}
		if (err == nil) != (want == "") || err != nil && !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v, want %q", address, err, want)
		}
	}
	if _, err := listenUnixSocket(&c.UnixSocket, p.clientListener.Addr()); !errors.Is(err, syscall.EADDRINUSE) {
		t.Errorf("a second proxy on the same socket: %v", err)
	}
	closing()
	if _, err := os.Stat(file); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("a closed proxy leaves its socket: %v", err)
	}
}

// TestSocketFile checks that a stale socket file is replaced and that a regular file is left alone.
func TestSocketFile(t *testing.T) {
	u := config.UnixSocket{Dir: t.TempDir(), Mode: 0o777}
	file := filepath.Join(u.Dir, ".s.PGSQL.7432")
	killed, err := net.Listen("unix", file)
	pgtest.Must(t, err)
	killed.(*net.UnixListener).SetUnlinkOnClose(false)
	pgtest.Must(t, killed.Close())
	ln, err := listenUnixSocket(&u, &net.TCPAddr{Port: 7432})
	pgtest.Must(t, err)
	pgtest.Must(t, ln.Close())

	pgtest.Must(t, os.WriteFile(file, []byte("a file"), 0o600))
	if _, err := listenUnixSocket(&u, &net.TCPAddr{Port: 7432}); err == nil || !strings.Contains(err.Error(), "is not a socket") {
		t.Errorf("in the place of a file: %v", err)
	}
	if text, err := os.ReadFile(file); err != nil || string(text) != "a file" {
		t.Errorf("the file: %q, %v", text, err)
	}
}

// forwardUnixSocket forwards a Unix socket in dir to a server and returns the node address for it.
// The servers of pgcluster have no Unix socket of their own.
func forwardUnixSocket(t *testing.T, dir string, n *pgcluster.Node) string {
	t.Helper()
	ln, err := net.Listen("unix", filepath.Join(dir, ".s.PGSQL.5432"))
	pgtest.Must(t, err)
	var running sync.WaitGroup
	running.Go(func() { // runs until ln is closed
		for {
			client, err := ln.Accept()
			if err != nil {
				return
			}
			server, err := net.Dial("tcp", n.Addr())
			if err != nil {
				_ = client.Close()
				continue
			}
			for _, c := range [][2]net.Conn{{client, server}, {server, client}} {
				running.Go(func() { // runs until either side closes
					_, _ = io.Copy(c[0], c[1])
					_, _ = c[0].Close(), c[1].Close()
				})
			}
		}
	})
	t.Cleanup(func() {
		_ = ln.Close()
		running.Wait()
	})
	return dir
}
