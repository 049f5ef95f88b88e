package rejoin

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"syscall"
	"time"
)

// An operator's command and the agent must not work on one data directory at the same time.

// ErrBusy means that another process is rejoining, copying or starting the server.
var ErrBusy = errors.New("another lsnproxy process is working on the data directory")

// dirLock is a lock on a directory. On a file system without such locks it protects nothing.
type dirLock struct{ dir *os.File }

// release does nothing for a nil lock.
func (l *dirLock) release() {
	if l != nil {
		// Closing is not enough: a child process that has not reached exec yet shares the lock.
		_ = syscall.Flock(int(l.dir.Fd()), syscall.LOCK_UN)
		_ = l.dir.Close() // it was only read
	}
}

func lockDir(path string) (*dirLock, error) { return flockDir(path, syscall.LOCK_EX) }

func flockDir(path string, how int) (*dirLock, error) {
	dir, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	if err := syscall.Flock(int(dir.Fd()), how|syscall.LOCK_NB); errors.Is(err, syscall.EWOULDBLOCK) {
		return nil, errors.Join(fmt.Errorf("%w %s", ErrBusy, path), dir.Close())
	}
	return &dirLock{dir}, nil
}

// withLock calls f while it holds the lock on the data directory. It always waits a moment, because the agent
// tests the lock by taking it.
func (r *Rejoin) withLock(f func() error) error {
	r.setDefaults()
	lock, err := lockDir(r.Data)
	for until := time.Now().Add(max(r.LockWait, 200*time.Millisecond)); errors.Is(err, ErrBusy) && time.Now().Before(until); {
		time.Sleep(10 * time.Millisecond)
		lock, err = lockDir(r.Data)
	}
	if err != nil && !errors.Is(err, ErrBusy) {
		return fmt.Errorf("%s is not a PostgreSQL data directory: %w", r.Data, err)
	} else if err != nil {
		return err
	}
	defer lock.release()
	return f()
}

// IsBusy reports whether another process is working on the data directory.
func (r *Rejoin) IsBusy() bool {
	lock, err := flockDir(r.Data, syscall.LOCK_SH) // two such tests must not see each other
	lock.release()
	return errors.Is(err, ErrBusy)
}

// OwnFilePrefix begins the names of lsnproxy's files in a data directory. Base backups omit files
// whose names begin with pgsql_tmp, and the server removes them only from its temporary directories.
const OwnFilePrefix = "pgsql_tmp.lsnproxy-"

// AgentGuardFile is the file to which an agent links a leader's standby.signal.
const AgentGuardFile = OwnFilePrefix + "guard"

// ReadOwnFile returns the contents of such a file, or nil. During a rewind the file is elsewhere, and the data
// directory may have the leader's.
func ReadOwnFile(data, name string) []byte {
	dir := (&localServer{data: data}).savedFilesDir()
	if _, err := os.Stat(dir); err != nil {
		dir = data
	}
	text, _ := os.ReadFile(filepath.Join(dir, name)) // missing if it was never written
	return text
}

// rejoinedFile is written when a rejoin has made the directory ready to start. It repeats
// backup_label, to tell that label from the one of a backup that someone else is restoring.
const rejoinedFile = OwnFilePrefix + "rejoined"

func (h *localServer) markRejoined(data string) error {
	label, _ := os.ReadFile(filepath.Join(data, "backup_label")) // missing if nothing was rewound or copied
	return errors.Join(h.writeFile(filepath.Join(data, rejoinedFile), label),
		os.RemoveAll(filepath.Join(data, refusedFile)), os.RemoveAll(filepath.Join(data, backlogFile)))
}

// RejoinedAt returns when a rejoin last made the data directory ready to start, or the zero time.
func RejoinedAt(data string) time.Time {
	st, err := os.Stat(filepath.Join(data, rejoinedFile))
	if err != nil {
		return time.Time{}
	}
	return st.ModTime()
}

// IsUnstartedBackup reports whether the data directory is a base backup whose recovery has never begun. It has the
// WAL that it needs, so if it does not start, as for a missing library, another rejoin cannot help.
func IsUnstartedBackup(data string) bool {
	label, _ := os.ReadFile(filepath.Join(data, "backup_label")) // recovery removes it
	return bytes.Contains(label, []byte("\nBACKUP METHOD: streamed\n"))
}

// HasForeignBackupLabel reports whether the data directory has a backup_label that no rejoin wrote.
func HasForeignBackupLabel(data string) bool {
	label, err := os.ReadFile(filepath.Join(data, "backup_label"))
	own, _ := os.ReadFile(filepath.Join(data, rejoinedFile)) // missing unless the server was rejoined
	return !errors.Is(err, os.ErrNotExist) && (len(own) == 0 || !bytes.Equal(label, own))
}
