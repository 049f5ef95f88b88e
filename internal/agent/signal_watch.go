package agent

import (
	"os"
	"path/filepath"
	"time"
)

// signalWatch notices that someone else has created or touched a running leader's standby.signal, as the first
// step of a switchover by hand. The agent must not make that server the leader again, because another is about to be promoted.
type signalWatch struct {
	pid       int       // the leader's postmaster at the last look, or 0
	modified  time.Time // zero if the file was missing
	requested bool      // until the file is deleted, or the server leads again
}

// update takes the postmaster of the running or stopping leader, or 0, and the result of readSignalTime.
func (w *signalWatch) update(pid int, modified time.Time) {
	switch {
	case modified.IsZero(), pid != 0 && pid != w.pid:
		w.requested = false
	case pid != 0 && !modified.Equal(w.modified):
		w.requested = true
	}
	w.pid, w.modified = pid, modified
}

func readSignalTime(data string) time.Time {
	info, err := os.Stat(filepath.Join(data, guardFile))
	if err != nil {
		return time.Time{}
	}
	return info.ModTime()
}
