package agent

import (
	"os"
	"path/filepath"
	"time"
)

// signalWatch notices that someone else has created or touched a running leader's standby.signal, as the first
// step of a switchover by hand. The agent must not remove that file for a restart as the leader.
type signalWatch struct {
	pid       int       // the leader's postmaster at the last look, or 0
	modified  time.Time // zero if the file was missing
	requested bool
}

// update takes the postmaster of the running or stopping leader, or 0, and the result of readSignalTime.
func (w *signalWatch) update(pid int, modified time.Time) {
	changed := w.requested || !modified.Equal(w.modified)
	*w = signalWatch{pid, modified, changed && !modified.IsZero() && pid != 0 && pid == w.pid}
}

func readSignalTime(data string) time.Time {
	info, err := os.Stat(filepath.Join(data, guardFile))
	if err != nil {
		return time.Time{}
	}
	return info.ModTime()
}
