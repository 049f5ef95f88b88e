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

// Secrets go over the socket. So it lies in a folder where nobody else can put anything, and
// both sides look whose process the other is.

// Listener waits for the process that is to take this one's place.
type Listener struct {
	socket   *net.UnixListener
	path     string
	fileInfo fs.FileInfo
}

// Listen opens the socket at path, in the place of any that is there: a process that takes
// another's place takes its socket, too.
func Listen(path string) (*Listener, error) {
	dir := filepath.Dir(path)
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, err
	}
	if err := checkDir(dir); err != nil {
		return nil, err
	}
	tempPath := fmt.Sprintf("%s.%d", path, os.Getpid())
	_ = os.Remove(tempPath) // of a process that had our number and was killed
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

// checkDir refuses a folder in which another user could put a socket of theirs.
func checkDir(dir string) error {
	info, err := os.Lstat(dir)
	if err != nil {
		return err
	}
	owner := info.Sys().(*syscall.Stat_t).Uid
	switch {
	case !info.IsDir():
		return fmt.Errorf("%s is no folder", dir)
	case !isOwnUser(owner):
		return fmt.Errorf("%s belongs to another user, number %d", dir, owner)
	case info.Mode().Perm()&0o022 != 0:
		return fmt.Errorf("others may write in %s", dir)
	}
	return nil
}

// isOwnUser reports whether a user may have what this process has.
func isOwnUser(uid uint32) bool { return uid == uint32(os.Geteuid()) }

// Accept waits for the next process that asks. One of another user is sent away, which is an
// error; after Close it is net.ErrClosed.
func (l *Listener) Accept() (*Link, error) {
	conn, err := l.socket.AcceptUnix()
	if err != nil {
		return nil, err
	}
	return newLink(conn)
}

// CloseKeepingFile ends Accept and leaves the socket's file to the process that takes this one's place, which
// puts its own there at any moment. Until then whoever asks is told that nobody is there.
func (l *Listener) CloseKeepingFile() { _ = l.socket.Close() }

// Close ends Accept and removes the socket, unless another process has put its own there.
func (l *Listener) Close() error {
	err := l.socket.Close()
	if now, found := os.Lstat(l.path); found == nil && os.SameFile(l.fileInfo, now) {
		err = errors.Join(err, os.Remove(l.path))
	}
	return err
}

// Dial asks the process that listens at path. If none does, the error is fs.ErrNotExist.
func Dial(path string) (*Link, error) {
	if err := checkDir(filepath.Dir(path)); err != nil {
		return nil, err
	}
	conn, err := net.DialUnix("unix", nil, &net.UnixAddr{Name: path, Net: "unix"})
	if errors.Is(err, unix.ECONNREFUSED) { // left behind by one that was killed
		return nil, fmt.Errorf("%s: %w", path, fs.ErrNotExist)
	}
	if err != nil {
		return nil, err
	}
	return newLink(conn)
}

// newLink makes a Link of a connection to a process that may have what this one has.
func newLink(conn *net.UnixConn) (*Link, error) {
	peer, err := peerCredentials(conn)
	if err == nil && !isOwnUser(peer.Uid) {
		err = fmt.Errorf("the process at the other end, %d, belongs to another user, number %d", peer.Pid, peer.Uid)
	}
	if err != nil {
		_ = conn.Close()
		return nil, err
	}
	return &Link{PeerPID: int(peer.Pid), conn: conn}, nil
}

// peerCredentials returns who is at the other end, as the kernel knows it.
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
