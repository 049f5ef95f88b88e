package agent

import (
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"syscall"
	"time"
)

// PostgreSQL looks for standby.signal only when it starts, and ignores the contents. The agent keeps
// the file in a running leader's data directory. Whoever restarts that server, and whether or not the
// agent runs then, it comes back as a follower.
const guardFile = "standby.signal"

// guard is the content of a standby.signal that the agent wrote. It also holds what a restarted agent
// must know in order to fence the server.
type guard struct {
	Comment  string        `json:"comment"`
	Node     string        `json:"node"`     // a base backup copies the file to other servers
	Timeline uint32        `json:"timeline"` // the timeline on which the server was the leader
	Timeout  time.Duration `json:"timeout"`
	Others   []string      `json:"others"`
}

const guardComment = "Written by lsnproxy agent, so that this leader restarts as a follower."

// readGuard returns the guard in a data directory, if the agent of the given node wrote one.
func readGuard(data, node string) (g guard, ok bool) {
	text, err := os.ReadFile(filepath.Join(data, guardFile))
	return g, err == nil && json.Unmarshal(text, &g) == nil && g.Node == node && g.Timeout > 0
}

func (a *agent) buildGuard(s *state) guard {
	return guard{Comment: guardComment, Node: a.Node, Timeline: s.server.timeline, Timeout: s.timeout, Others: s.others}
}

// writeGuard creates or updates the guard. It writes in place, so that the file exists and guards
// even if the disk is too full for its content.
func (a *agent) writeGuard(s *state) error {
	text, err := json.Marshal(a.buildGuard(s))
	if err != nil {
		return err
	}
	return writeStandbySignal(a.Data, append(text, '\n'))
}

func writeStandbySignal(data string, text []byte) error {
	f, err := os.OpenFile(filepath.Join(data, guardFile), os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	_, err = f.Write(text)
	return errors.Join(err, copyOwner(f, data), f.Sync(), f.Close(), syncDir(data))
}

// copyOwner gives f to the owner of dir, if this process runs as another user, as the demo may.
func copyOwner(f *os.File, dir string) error {
	uid, gid, err := ownerOf(dir)
	if err != nil || uid == os.Geteuid() {
		return err
	}
	return f.Chown(uid, gid)
}

func ownerOf(path string) (uid, gid int, err error) {
	var st syscall.Stat_t
	err = syscall.Stat(path, &st)
	return int(st.Uid), int(st.Gid), err
}

func syncDir(path string) error {
	dir, err := os.Open(path)
	if err != nil {
		return err
	}
	return errors.Join(dir.Sync(), dir.Close())
}
