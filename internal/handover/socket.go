package handover

import (
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"syscall"

	"golang.org/x/sys/unix"
)

// Passwords and keys travel over the socket. It must therefore be in a directory that no other user
// can write to, and both sides check the user ID of the peer.

// Listener accepts connections from a new process that wants to take over.
type Listener struct {
	socket   *net.UnixListener
	path     string
	fileInfo fs.FileInfo
}

// Listen creates a socket at path. It atomically replaces an existing socket, so that a new process
// also takes over the socket of the old process.
func Listen(path string) (*Listener, error) {
	dir := filepath.Dir(path)
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, err
	}
	if err := checkSocketDirIsPrivate(dir); err != nil {
		return nil, err
	}
	tempPath := fmt.Sprintf("%s.%d", path, os.Getpid())
	_ = os.Remove(tempPath) // may remain from a killed process with the same PID
	ln, err := net.ListenUnix("unix", &net.UnixAddr{Name: tempPath, Net: "unix"})
	if err != nil {
		return nil, err
	}
	ln.SetUnlinkOnClose(false)
	l := &Listener{socket: ln, path: path}
	err = os.Chmod(tempPath, 0o600)
	if err == nil {
		l.fileInfo, err = os.Lstat(tempPath)
	}
	if err == nil {
		err = os.Rename(tempPath, path)
	}
	if err != nil {
		_ = os.Remove(tempPath)
		_ = ln.Close()
		return nil, err
	}
	return l, nil
}

// checkSocketDirIsPrivate fails if another user could create a socket in dir.
func checkSocketDirIsPrivate(dir string) error {
	info, err := os.Lstat(dir)
	if err != nil {
		return err
	}
	owner := info.Sys().(*syscall.Stat_t).Uid
	switch {
	case !info.IsDir():
		return fmt.Errorf("%s is not a directory", dir)
	case !isOwnUser(owner):
		return fmt.Errorf("%s is owned by another user (UID %d)", dir, owner)
	case info.Mode().Perm()&0o022 != 0:
		return fmt.Errorf("directory %s is writable by other users", dir)
	}
	return nil
}

// isOwnUser reports whether uid is the effective user of this process.
func isOwnUser(uid uint32) bool { return uid == uint32(os.Geteuid()) }

// Accept waits for the next connection. It rejects a process of another user with an error. After
// Close it returns net.ErrClosed.
func (l *Listener) Accept() (*Link, error) {
	conn, err := l.socket.AcceptUnix()
	if err != nil {
		return nil, err
	}
	return newLink(conn)
}

// CloseKeepingFile closes the listener but leaves the socket file, because the new process may
// replace that file at any moment. Until it does, Dial reports that no process listens.
func (l *Listener) CloseKeepingFile() { _ = l.socket.Close() }

// Close closes the listener and removes the socket file, unless another process has replaced the
// file.
func (l *Listener) Close() error {
	err := l.socket.Close()
	if now, found := os.Lstat(l.path); found == nil && os.SameFile(l.fileInfo, now) {
		err = errors.Join(err, os.Remove(l.path))
	}
	return err
}

// Dial connects to the process that listens at path. If there is none, the error wraps
// fs.ErrNotExist.
func Dial(path string) (*Link, error) {
	if err := checkSocketDirIsPrivate(filepath.Dir(path)); err != nil {
		return nil, err
	}
	conn, err := net.DialUnix("unix", nil, &net.UnixAddr{Name: path, Net: "unix"})
	if errors.Is(err, unix.ECONNREFUSED) { // a killed process left the file behind
		return nil, fmt.Errorf("%s: %w", path, fs.ErrNotExist)
	}
	if err != nil {
		return nil, err
	}
	return newLink(conn)
}

// newLink wraps conn in a Link. It closes conn and fails if the peer belongs to another user.
func newLink(conn *net.UnixConn) (*Link, error) {
	peer, err := peerCredentials(conn)
	if err == nil && !isOwnUser(peer.Uid) {
		err = fmt.Errorf("peer process %d belongs to another user (UID %d)", peer.Pid, peer.Uid)
	}
	if err != nil {
		_ = conn.Close()
		return nil, err
	}
	return &Link{PeerPID: int(peer.Pid), conn: conn}, nil
}

// peerCredentials returns the peer's process and user ID from SO_PEERCRED.
func peerCredentials(conn *net.UnixConn) (peer *unix.Ucred, err error) {
	raw, err := conn.SyscallConn()
	if err != nil {
		return nil, err
	}
	outer := raw.Control(func(fd uintptr) {
		peer, err = unix.GetsockoptUcred(int(fd), unix.SOL_SOCKET, unix.SO_PEERCRED)
	})
	return peer, errors.Join(outer, err)
}
