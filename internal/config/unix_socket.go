package config

import (
	"fmt"
	"os/user"
	"path/filepath"
	"strconv"
	"strings"
)

// UnixSocket is where clients on this host may connect beside the port, and who may.
type UnixSocket struct {
	Dir   string   `mapstructure:"dir"` // "": none
	Mode  FileMode `mapstructure:"mode"`
	Group string   `mapstructure:"group"` // "": that of the process
}

// SocketFilePrefix is what the name of a socket's file begins with, before the port.
const SocketFilePrefix = ".s.PGSQL."

func (u *UnixSocket) check(problems *Problems) {
	if u.Dir != "" && !filepath.IsAbs(u.Dir) {
		problems.add("unix_socket.dir", "want a folder by its full path, like /run/lsnproxy, not %q", u.Dir)
	}
	if _, err := LookupGroupID(u.Group); err != nil {
		problems.add("unix_socket.group", "%v", err)
	}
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
