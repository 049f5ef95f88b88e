//go:build linux

package reactor

import (
	"os"

	"golang.org/x/sys/unix"
)

// PeerUser returns the user ID that the peer process of a Unix socket had when it connected
// (SO_PEERCRED in unix(7)).
func (c *Conn) PeerUser() (uid uint32, err error) {
	cred, err := unix.GetsockoptUcred(c.fd, unix.SOL_SOCKET, unix.SO_PEERCRED)
	if err != nil {
		return 0, os.NewSyscallError("getsockopt", err)
	}
	return cred.Uid, nil
}
