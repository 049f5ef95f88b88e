package agent

import (
	"context"
	"os"
	"path/filepath"
	"strconv"
	"time"

	rejoiner "github.com/lsnproxy/lsnproxy/internal/rejoin"
)

// receivedFile names the timeline for which the leader has taken over its predecessor's archiving.
const receivedFile = rejoiner.OwnFilePrefix + "archived"

// runArchiver archives the WAL that a leader change would otherwise leave out of the archive.
func (a *agent) runArchiver(ctx context.Context) {
	var delay time.Duration // after failures
	gap := ""
	for ctx.Err() == nil {
		s, _ := a.snapshot()
		sleep(ctx, max(s.timeout/3, delay), nil)
		s, _ = a.snapshot()
		job := a.newRejoin("")
		if !s.active || !s.verified || job.IsBusy() {
			continue
		}
		if err := a.takeOverArchiving(ctx, &s); err != nil && ctx.Err() == nil {
			a.Log.Error("could not take over the former leader's archiving", "error", err)
			gap = err.Error() + "; then restart the agent"
		}
		problem := gap
		if err := job.ArchiveKeptWAL(ctx); err == nil || ctx.Err() != nil {
			delay = 0
		} else if delay = min(max(2*delay, s.timeout/3), maxRetryDelay); delay > s.timeout/3 {
			problem = err.Error()
			a.Log.Error("could not archive WAL", "error", err, "retry_in", delay)
		}
		a.update(func(s *state) bool { s.archiveProblem = problem; return false })
	}
}

// takeOverArchiving keeps, once for each timeline, the segments that a lost leader had not archived.
func (a *agent) takeOverArchiving(ctx context.Context, s *state) error {
	path, timeline := filepath.Join(a.Data, receivedFile), strconv.FormatUint(uint64(s.server.timeline), 10)
	if s.order.Archived == "" || !s.server.writable || s.order.Timeline != s.server.timeline {
		return nil
	}
	if done, _ := os.ReadFile(path); string(done) == timeline {
		return nil
	}
	err := a.newRejoin("").KeepReceivedWAL(ctx, s.order.Archived, s.server.timeline)
	if ctx.Err() != nil {
		return err
	}
	if writeErr := writeFile(path, []byte(timeline)); err == nil {
		err = writeErr
	}
	return err
}
