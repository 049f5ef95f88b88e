package proxy

import (
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/config"
)

// listenUnixSocket opens the Unix socket that is named after the client port. It returns nil if
// unix_socket.dir is not set.
func listenUnixSocket(u *config.UnixSocket, clients net.Addr) (net.Listener, error) {
	if u.Dir == "" {
		return nil, nil
	}
	_, port, err := net.SplitHostPort(clients.String())
	if err != nil {
		return nil, err
	}
	file := filepath.Join(u.Dir, config.SocketFilePrefix+port)
	if err := removeStaleSocket(file); err != nil {
		return nil, err
	}
	ln, err := net.Listen("unix", file)
	if err != nil {
		return nil, err
	}
	if err := setSocketPermissions(u, file); err != nil {
		return nil, errors.Join(err, ln.Close())
	}
	return ln, nil
}

// removeStaleSocket removes a socket file that a killed process left behind. It fails if the file
// is not a socket or a process still listens on it.
func removeStaleSocket(file string) error {
	info, err := os.Lstat(file)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return nil
	case err != nil:
		return err
	case info.Mode().Type() != fs.ModeSocket:
		return fmt.Errorf("%s exists and is not a socket", file)
	}
	conn, err := net.DialTimeout("unix", file, time.Second)
	if err == nil {
		_ = conn.Close()
	}
	if !errors.Is(err, syscall.ECONNREFUSED) {
		return fmt.Errorf("%s: %w", file, syscall.EADDRINUSE)
	}
	return os.Remove(file)
}

// setSocketPermissions applies the configured group and mode to the socket file.
func setSocketPermissions(u *config.UnixSocket, file string) error {
	group, err := config.LookupGroupID(u.Group)
	if err != nil {
		return err
	}
	if err := os.Chown(file, -1, group); err != nil {
		return err
	}
	return os.Chmod(file, fs.FileMode(u.Mode))
}
