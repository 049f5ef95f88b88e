package rejoin

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/lsnproxy/lsnproxy/lsn"
)

// DivergedCommit is a commit that the server has and the leader lacks.
type DivergedCommit struct {
	Timeline uint32
	Branch   lsn.LSN   // where the server's WAL parts from the leader's
	End      lsn.LSN   // the end of the commit record
	Time     time.Time // by the clock of the server that wrote the commit
}

// ErrRefused means that [Rejoin.MayDiscard] has not allowed the rejoin.
var ErrRefused = errors.New("the server has commits that the leader lacks, and that no recorded leader change gave up")

// checkDivergedCommits asks MayDiscard about each commit after the branch point. If the beginning of
// that WAL is gone, it asks about the rest; a rewind is then impossible, and the old directory is kept.
//
// The transactions with which the proxies and agents flush WAL change no data, and are left out.
func (j *job) checkDivergedCommits(ctx context.Context, d divergence) error {
	if j.MayDiscard == nil || d.last.end <= d.branch {
		return nil
	}
	wal, closeWAL := j.openLocalWAL(d.history)
	defer closeWAL()
	from := d.branch
	if _, err := wal.readRecord(from); err != nil {
		from = max(d.control.checkpoint, from)
	}
	var refused int
	var first DivergedCommit
	onlyFlushes := make(map[uint32]bool) // by transaction ID
	_, err := wal.readToEnd(ctx, from, func(r walRecord) {
		only, seen := onlyFlushes[r.xid]
		if !r.isCommit() {
			onlyFlushes[r.xid] = r.isEmptyMessage() && (only || !seen)
			return
		}
		delete(onlyFlushes, r.xid)
		c := DivergedCommit{d.history.timelineAt(r.start), d.branch, r.end, r.commitTime()}
		if (!only || r.commitsSubtransactions()) && !j.MayDiscard(c) {
			if refused++; refused == 1 {
				first = c
			}
		}
	})
	switch {
	case refused > 0:
		return j.recordRefusal(fmt.Errorf("%w: %d after %v on timeline %d, the first at %s", ErrRefused, refused, d.branch, first.Timeline, first.Time.UTC().Format(time.RFC3339)))
	case errors.Is(err, errNoRecord):
		return nil
	}
	return err
}

// refuseMixedWAL applies to a follower that has streamed WAL which does not continue what it had replayed, as after a
// restore of either server. No rewind undoes the earlier changes, so only a copy repairs it.
func (j *job) refuseMixedWAL(err error) error {
	if j.MayDiscard != nil {
		return j.recordRefusal(fmt.Errorf("%w: %w", ErrRefused, err))
	}
	return cannotRewind(err)
}

// refusedFile records ErrRefused until the server has rejoined. It is empty after recordNeedForRejoin alone.
const refusedFile = OwnFilePrefix + "refused"

func (j *job) recordRefusal(err error) error {
	return errors.Join(err, j.writeFile(j.path(refusedFile), []byte(err.Error()+"\n")))
}

// recordNeedForRejoin keeps an agent from merely starting the server. A primary passes for a follower once the rejoin has
// given it standby.signal. A restored copy can then stream by chance, and skips the WAL in place of which it has its own.
func (j *job) recordNeedForRejoin() error {
	return j.writeFile(j.path(refusedFile), ReadOwnFile(j.data, refusedFile))
}

// WasRefused reports whether, since the server was last started, a rejoin has ended with ErrRefused, or has
// failed on a primary that no agent knows of, or for a missing volume.
func WasRefused(data string) bool {
	refusal, err := os.Stat(filepath.Join(data, refusedFile))
	if err != nil {
		return false
	}
	start, err := os.Stat(filepath.Join(data, "postmaster.opts"))
	return err != nil || !start.ModTime().After(refusal.ModTime())
}

// recallRefusal applies when either server lacks the WAL to compare.
// The server then looks like a follower that has only fallen behind, unless an earlier attempt found more.
func (j *job) recallRefusal() error {
	switch {
	case len(ReadOwnFile(j.data, refusedFile)) == 0:
		return nil
	case j.MayDiscard != nil:
		return j.recordRefusal(fmt.Errorf("%w, as an earlier attempt has found", ErrRefused))
	}
	return cannotRewind(errors.New("an earlier attempt has found commits that the leader lacks"))
}
