package oracle

import (
	"context"
	"fmt"
	"time"
)

// Replay is stopped with a long recovery_min_apply_delay. After pg_wal_replay_pause the proxy would
// take the follower out of rotation at once, and no read could be stale.
const (
	stopReplaySQL   = "ALTER SYSTEM SET recovery_min_apply_delay = '1h'"
	resumeReplaySQL = "ALTER SYSTEM RESET recovery_min_apply_delay"
	reloadSQL       = "SELECT pg_reload_conf()"
	// emptyCommitSQL commits without changing a table. A delayed follower stops before that commit,
	// so it also lacks the later records that are not commits.
	emptyCommitSQL = "SELECT pg_logical_emit_message(true, '', '')"
)

// Replay controls replay on all followers.
type Replay struct {
	leader    *session
	followers []*session
}

// ConnectReplay connects to the servers at the given addresses as the user postgres.
func ConnectReplay(ctx context.Context, leader string, followers []string) (*Replay, error) {
	admin := login{role: "postgres"}
	s, err := connect(ctx, leader, "postgres", admin)
	if err != nil {
		return nil, err
	}
	r := &Replay{leader: s}
	for _, address := range followers {
		if s, err = connect(ctx, address, "postgres", admin); err != nil {
			r.Close(ctx)
			return nil, err
		}
		r.followers = append(r.followers, s)
	}
	return r, nil
}

// Close closes the connections. It does not resume replay.
func (r *Replay) Close(ctx context.Context) {
	_ = r.leader.Close(ctx)
	for _, follower := range r.followers {
		_ = follower.Close(ctx)
	}
}

func (r *Replay) configure(ctx context.Context, sql string) error {
	for _, follower := range r.followers {
		for _, statement := range []string{sql, reloadSQL} {
			if err := follower.exec(ctx, statement); err != nil {
				return err
			}
		}
	}
	return nil
}

func (r *Replay) holdsOnAllFollowers(ctx context.Context, condition string) (bool, error) {
	for _, follower := range r.followers {
		if value, err := follower.queryValue(ctx, "SELECT "+condition); value != "t" {
			return false, err
		}
	}
	return true, nil
}

// Stop returns when no follower replays any further WAL.
func (r *Replay) Stop(ctx context.Context) error {
	if err := r.configure(ctx, stopReplaySQL); err != nil {
		return err
	}
	return Poll(ctx, "replay to stop", func() (bool, error) {
		if err := r.leader.exec(ctx, emptyCommitSQL); err != nil {
			return false, err
		}
		return r.holdsOnAllFollowers(ctx, "EXISTS (SELECT FROM pg_stat_activity WHERE wait_event = 'RecoveryApplyDelay')")
	})
}

// Resume returns when all followers have replayed every commit.
func (r *Replay) Resume(ctx context.Context) error {
	if err := r.configure(ctx, resumeReplaySQL); err != nil {
		return err
	}
	end, err := r.leader.queryValue(ctx, emptyCommitSQL)
	if err != nil {
		return err
	}
	return Poll(ctx, "the followers to catch up", func() (bool, error) {
		return r.holdsOnAllFollowers(ctx, "pg_last_wal_replay_lsn() > "+literal(end))
	})
}

// Poll waits until a condition holds, it fails, or 30 seconds have passed.
func Poll(ctx context.Context, what string, condition func() (bool, error)) error {
	ctx, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	for pause := time.Millisecond; ; pause = min(2*pause, 20*time.Millisecond) {
		done, err := condition()
		if done {
			return nil
		}
		if err == nil {
			err = ctx.Err()
		}
		if err != nil {
			return fmt.Errorf("waiting for %s: %w", what, err)
		}
		time.Sleep(pause)
	}
}
