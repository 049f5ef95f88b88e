package agent

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	rejoiner "github.com/lsnproxy/lsnproxy/internal/rejoin"
)

const skippedWALReason = "it has followed a later timeline, and may show wrong rows, because it may have crashed before its first checkpoint as the leader"

// updateSkippedWAL runs a program, so it does nothing until the server's files suggest a verdict. The
// verdict holds for as long as the guard has the record.
func (r *repairer) updateSkippedWAL(ctx context.Context) {
	s, led := &r.situation, r.situation.guard.NoCheckpointOn
	running, failed := s.server.runsAsFollower(), false
	switch {
	case led == 0 || s.server.writable || s.busy:
		r.skipVerdict = rejoiner.HasNotFollowed
	case r.skipVerdict != rejoiner.HasNotFollowed:
	case findNewestTimeline(r.Data) > led || running && s.server.checkpointTimeline == led:
		verdict, err := r.newRejoin("").CheckSkippedWAL(ctx)
		if failed = err != nil; !failed {
			r.skipVerdict = verdict
		}
	}
	s.skippedWAL = r.skipVerdict == rejoiner.MayHaveSkipped || failed && !running // an error prevents a start, but is no reason for a stop
	s.cannotSkipWAL = r.skipVerdict == rejoiner.CannotSkip
}

// clearPromotionRecord keeps the verdict for a time when the server has removed the WAL that shows it. It writes in
// place, so that it does not bring back a guard that a promotion has just removed.
func clearPromotionRecord(data string, g guard) error {
	g.PromotionRecord = rejoiner.PromotionRecord{}
	text, err := json.Marshal(g)
	if err != nil {
		return err
	}
	f, err := os.OpenFile(filepath.Join(data, guardFile), os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	st, err := f.Stat()
	if err == nil && st.Size() > int64(len(text)) { // otherwise someone has replaced the file
		_, err = fmt.Fprintf(f, "%s%*s", text, int(st.Size())-len(text), "\n")
	}
	return errors.Join(err, f.Sync(), f.Close())
}
