package rejoin

import (
	"errors"
	"io"
	"os"
	"path/filepath"
	"syscall"
)

// linkFile creates a hard link, or copies the file if the target is on another file system or the file
// belongs to another user.
func (h *localServer) linkFile(from, to string) error {
	err := os.Link(from, to)
	if !errors.Is(err, syscall.EXDEV) && !errors.Is(err, syscall.EPERM) {
		return err
	}
	var st syscall.Stat_t
	if syscall.Stat(from, &st) == nil && st.Mode&syscall.S_IFMT != syscall.S_IFREG { // opening a named pipe would block
		return errors.Join(syscall.Mknod(to, st.Mode, int(st.Rdev)), h.chown(to))
	}
	return h.copyFile(from, to)
}

// copyFile creates or replaces a file, which appears only when it is complete and on disk. If the copy cannot
// keep the owner, it is private, because PostgreSQL allows group access to a TLS key only if root owns it.
func (h *localServer) copyFile(from, to string) error {
	in, err := os.Open(from)
	if err != nil {
		return err
	}
	defer in.Close()
	st, err := in.Stat()
	if err != nil {
		return err
	}
	next := to + ".lsnproxy-new"
	if err := os.RemoveAll(next); err != nil {
		return err
	}
	out, err := os.OpenFile(next, os.O_CREATE|os.O_EXCL|os.O_WRONLY, st.Mode().Perm())
	if err != nil {
		return err
	}
	_, err = io.Copy(out, in)
	if owner := st.Sys().(*syscall.Stat_t); err == nil && out.Chown(int(owner.Uid), int(owner.Gid)) != nil {
		err = out.Chmod(st.Mode() & 0o700)
	}
	if err = errors.Join(err, out.Close(), h.sync(next)); err == nil {
		err = os.Rename(next, to)
	}
	if err != nil {
		return errors.Join(err, os.RemoveAll(next))
	}
	return h.sync(filepath.Dir(to))
}
