package main

import (
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"os/user"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"
)

// UnixSocket is where clients on this host may connect beside the port, and who may.
type UnixSocket struct {
	Dir   string   `mapstructure:"dir"` // "": none
	Mode  FileMode `mapstructure:"mode"`
	Group string   `mapstructure:"group"` // "": that of the process
}

// SocketFilePrefix is what the name of a socket's file begins with, before the port.
const SocketFilePrefix = ".s.PGSQL."

func (u *UnixSocket) check(found *Problems) {
	if u.Dir != "" && !filepath.IsAbs(u.Dir) {
		found.add("unix_socket.dir", "want a folder by its full path, like /run/lsnproxy, not %q", u.Dir)
	}
	if _, err := LookupGroupID(u.Group); err != nil {
		found.add("unix_socket.group", "%v", err)
	}
}

// listenUnixSocket opens the socket that belongs to the port for clients; nil: there is to be none.
func listenUnixSocket(u *UnixSocket, clients net.Addr) (net.Listener, error) {
	if u.Dir == "" {
		return nil, nil
	}
	_, port, err := net.SplitHostPort(clients.String())
	if err != nil {
		return nil, err
	}
	file := filepath.Join(u.Dir, SocketFilePrefix+port)
	if err := clearSocket(file); err != nil {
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

// clearSocket removes the file that a process which was killed has left: nobody listens there.
func clearSocket(file string) error {
	info, err := os.Lstat(file)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return nil
	case err != nil:
		return err
	case info.Mode().Type() != fs.ModeSocket:
		return fmt.Errorf("%s is there and is no socket", file)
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

// setSocketPermissions says who may connect.
func setSocketPermissions(u *UnixSocket, file string) error {
	group, err := LookupGroupID(u.Group)
	if err != nil {
		return err
	}
	if err := os.Chown(file, -1, group); err != nil {
		return err
	}
	return os.Chmod(file, fs.FileMode(u.Mode))
}

// LookupGroupID finds a group by its name or its number; -1 is for none.
func LookupGroupID(name string) (int, error) {
	if name == "" {
		return -1, nil
	}
	if id, err := strconv.ParseUint(name, 10, 31); err == nil {
		return int(id), nil
	}
	group, err := user.LookupGroup(name)
	if err != nil {
		return 0, err
	}
	return strconv.Atoi(group.Gid)
}

// FileMode is one as chmod takes it, in octal.
type FileMode uint32

// UnmarshalText reads a mode like 0770.
func (m *FileMode) UnmarshalText(text []byte) error {
	n, err := strconv.ParseUint(strings.TrimPrefix(string(text), "0o"), 8, 9)
	if err != nil {
		return fmt.Errorf("want a mode like 0770, not %q", text)
	}
	*m = FileMode(n)
	return nil
}

func (m FileMode) String() string { return fmt.Sprintf("0%03o", uint32(m)) }
