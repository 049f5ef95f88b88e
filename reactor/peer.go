//go:build linux

package reactor

import (
	"os"

	"golang.org/x/sys/unix"
)

// PeerUser is the system user of the process at the other end of a Unix socket, as of when it
// connected: unix(7), SO_PEERCRED.
func (c *Conn) PeerUser() (uid uint32, err error) {
	cred, err := unix.GetsockoptUcred(c.fd, unix.SOL_SOCKET, unix.SO_PEERCRED)
	if err != nil {
		return 0, os.NewSyscallError("getsockopt", err)
	}
	return cred.Uid, nil
}
