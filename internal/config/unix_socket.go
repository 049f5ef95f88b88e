package config

import (
	"fmt"
	"os/user"
	"path/filepath"
	"strconv"
	"strings"
)

// UnixSocket is the unix_socket section: the location and permissions of the Unix socket for
// clients.
type UnixSocket struct {
	Dir   string   `mapstructure:"dir"` // empty means no socket
	Mode  FileMode `mapstructure:"mode"`
	Group string   `mapstructure:"group"` // empty means the group of the process
}

// SocketFilePrefix precedes the port number in the file name of a PostgreSQL Unix socket.
const SocketFilePrefix = ".s.PGSQL."

func (u *UnixSocket) check(problems *Problems) {
	if u.Dir != "" && !filepath.IsAbs(u.Dir) {
		problems.add("unix_socket.dir", "want the absolute path of a directory, like /run/lsnproxy, not %q", u.Dir)
	}
	if _, err := LookupGroupID(u.Group); err != nil {
		problems.add("unix_socket.group", "%v", err)
	}
}

// LookupGroupID returns the ID of a group given by name or number, or -1 for an empty name.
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

// FileMode is a set of file permissions, written in octal as for chmod.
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
