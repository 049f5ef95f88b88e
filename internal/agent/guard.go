package agent

import (
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	rejoiner "github.com/lsnproxy/lsnproxy/internal/rejoin"
)

// PostgreSQL looks for standby.signal only when it starts, and ignores the contents. The agent keeps
// the file in a running leader's data directory. Whoever starts that server after a crash, and
// whether or not the agent runs then, it comes back as a follower.
const guardFile = "standby.signal"

// A promotion can leave these files behind. Beside the guard, the first would mean a restore. The second remains
// if pg_promote is called again during a promotion, and would promote the server after a backend's crash.
const (
	recoverySignalFile = "recovery.signal"
	promoteSignalFile  = "promote"
)

// guardTarget holds the guard's content while guardFile is a symbolic link. pg_basebackup copies
// neither, so a backup of the leader is restored like any other.
const guardTarget = rejoiner.AgentGuardFile

// guard is the content of a standby.signal that the agent wrote. It also holds what a restarted agent
// must know in order to fence the server.
type guard struct {
	Comment  string        `json:"comment"`
	Node     string        `json:"node"`     // a backup may copy the file to other servers
	Timeline uint32        `json:"timeline"` // the timeline on which the server was the leader
	Timeout  time.Duration `json:"timeout"`
	Others   []string      `json:"others"`
	// Led is the latest timeline on which the server accepted writes with a coordinator's consent, or 0.
	Led uint32 `json:"led,omitempty"`
	// Rival is set if the server accepted writes while another one was, or had last been, the leader of the
	// same or an older timeline. As a follower, its WAL could pass for the leader's.
	Rival bool `json:"rival,omitempty"`
	// Promoted is set if such a server had a timeline after the leader's.
	Promoted bool `json:"promoted,omitempty"`
	// Restored keeps agentproto.Response.Restored for an agent that restarts while no coordinator answers.
	Restored bool `json:"restored,omitempty"`
	// Dormant is set if only guardTarget exists, so that the server recovers as the leader. As a follower,
	// it would replace its WAL with another server's from the archive.
	Dormant bool `json:"dormant,omitempty"`
	// ShutDownPID tells a restarted agent which postmaster is shutting down for a switchover.
	ShutDownPID int `json:"shut_down_pid,omitempty"`
	rejoiner.PromotionRecord

	isLink bool
}

const guardComment = "Written by lsnproxy agent, so that this leader restarts as a follower."

// readGuard returns the guard in a data directory, if the agent of the given node wrote one. Of another node's guard it
// returns only the PromotionRecord, which holds for the files at any address.
func readGuard(data, node string) (g guard, ok bool) {
	path := filepath.Join(data, guardFile)
	text, err := os.ReadFile(path)
	isMissing := errors.Is(err, os.ErrNotExist)
	if isMissing {
		text, err = os.ReadFile(filepath.Join(data, guardTarget))
	}
	if err != nil || json.Unmarshal(text, &g) != nil || g.Timeout <= 0 || g.Dormant != isMissing {
		return guard{}, false
	}
	if g.Node != node {
		return guard{PromotionRecord: g.PromotionRecord}, false
	}
	_, err = os.Readlink(path)
	g.isLink = err == nil
	return g, true
}

// buildGuard returns the guard that the server should have in place of the given one, without its
// Comment and Node.
func (s *state) buildGuard(was guard) guard {
	g := guard{Timeline: s.server.timeline, Timeout: s.timeout, Others: s.others, Led: was.Led, Rival: was.Rival, Promoted: was.Promoted}
	g.Dormant = s.foreignWALOn != 0 && s.foreignWALOn == g.Timeline && s.order.OtherLeader == "" && !s.order.ShutDown
	g.isLink = s.linkGuard && !g.Dormant
	g.Restored = s.order.Restored || was.Restored && !s.order.Coordinator
	if s.server.checkpointTimeline < g.Timeline {
		g.NoCheckpointOn = g.Timeline
	}
	if s.order.ShutDown || was.ShutDownPID == s.server.pid {
		g.ShutDownPID = s.server.pid
	}
	switch {
	case s.order.RulesOutLeading():
		g.Rival, g.Promoted = g.Rival || g.Timeline >= s.order.Timeline, g.Promoted || g.Timeline > s.order.Timeline
	case s.order.Fence == "" && s.order.Timeline == g.Timeline:
		g.Led, g.Rival, g.Promoted = g.Timeline, false, false
	}
	return g
}

func (g guard) isSame(o guard) bool {
	return g.Timeline == o.Timeline && g.Timeout == o.Timeout && g.Led == o.Led && g.Rival == o.Rival && g.Promoted == o.Promoted &&
		g.Restored == o.Restored && g.Dormant == o.Dormant && g.PromotionRecord == o.PromotionRecord && g.isLink == o.isLink && slices.Equal(g.Others, o.Others)
}

// writeGuard creates or updates the guard.
func (a *agent) writeGuard(s *state) error {
	was, _ := readGuard(a.Data, a.Node)
	g := s.buildGuard(was)
	g.Comment, g.Node = guardComment, a.Node
	text, err := json.Marshal(g)
	if err != nil {
		return err
	}
	if text = append(text, '\n'); g.Dormant {
		return errors.Join(writeFile(filepath.Join(a.Data, guardTarget), text), os.RemoveAll(filepath.Join(a.Data, guardFile)), syncDir(a.Data))
	}
	return writeStandbySignal(a.Data, text, g.isLink)
}

// writeStandbySignal replaces standby.signal with a regular file or a link, so that it is never
// missing meanwhile. The file exists and guards even if the disk is too full for its content.
func writeStandbySignal(data string, text []byte, asLink bool) error {
	signal, target := filepath.Join(data, guardFile), filepath.Join(data, guardTarget)
	writeErr := writeFile(target, text)
	if _, err := os.Stat(signal); err == nil && writeErr != nil {
		return writeErr // an outdated guard still shows that the server has led
	}
	if !asLink {
		return errors.Join(writeErr, os.Rename(target, signal), syncDir(data))
	}
	err := os.RemoveAll(target + ".link")
	if err == nil {
		err = os.Symlink(guardTarget, target+".link")
	}
	if err == nil {
		err = os.Rename(target+".link", signal)
	}
	if err != nil {
		err = errors.Join(err, os.Rename(target, signal))
	}
	return errors.Join(writeErr, err, syncDir(data))
}

// removeStandbySignal leaves a blank guardTarget, whose disk block the next guard can use when the disk is full.
func removeStandbySignal(data string) error {
	signal, target := filepath.Join(data, guardFile), filepath.Join(data, guardTarget)
	var err error
	if st, statErr := os.Lstat(signal); statErr != nil || !st.Mode().IsRegular() || os.Rename(signal, target) != nil {
		err = os.RemoveAll(signal)
	}
	if writeFile(target, []byte("\n")) != nil {
		err = errors.Join(err, os.RemoveAll(target))
	}
	return errors.Join(err, syncDir(data))
}

// writeFile writes a file in the data directory in place, and syncs it. It does not begin by truncating the
// file, because another process could take the freed space.
func writeFile(path string, text []byte) error {
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE, 0o600)
	if err != nil {
		return err
	}
	if _, err = f.Write(text); err == nil {
		err = f.Truncate(int64(len(text)))
	}
	return errors.Join(err, f.Chmod(rejoiner.FileMode(filepath.Dir(path))), copyOwner(f, filepath.Dir(path)), f.Sync(), f.Close())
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
