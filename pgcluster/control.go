package pgcluster

import (
	"context"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5"
)

// withConn calls f with a new connection directly to the server, bypassing any Link. action
// describes the operation in an error.
func (n *Node) withConn(ctx context.Context, action string, f func(*pgx.Conn) error) error {
	// Set target_session_attrs explicitly, so that the environment cannot override it.
	conn, err := pgx.Connect(ctx, n.cluster.url(n.ServerAddr(), superuser)+"&target_session_attrs=any")
	if err == nil {
		err = f(conn)
		_ = conn.Close(context.WithoutCancel(ctx))
	}
	if err != nil {
		return fmt.Errorf("%s %s: %w", action, n.name, err)
	}
	return nil
}

// pollUntilTrue runs the boolean query sql every few milliseconds until it returns true.
func pollUntilTrue(ctx context.Context, conn *pgx.Conn, sql string, args ...any) error {
	for {
		var yes bool
		if err := conn.QueryRow(ctx, sql, args...).Scan(&yes); err != nil || yes {
			return err
		}
		if err := sleepBriefly(ctx); err != nil {
			return err
		}
	}
}

// sleepBriefly waits a few milliseconds, and returns an error if ctx ends first.
func sleepBriefly(ctx context.Context) error {
	select {
	case <-ctx.Done():
		return context.Cause(ctx)
	case <-time.After(5 * time.Millisecond):
		return nil
	}
}

// hasEmptyStandbySignal reports whether the node has an empty standby.signal file, and so is a
// follower. A promotion removes the file before the node accepts writes. The file that an agent keeps
// in a leader's data directory is not empty.
func (n *Node) hasEmptyStandbySignal() bool {
	st, err := os.Stat(filepath.Join(n.DataDir(), "standby.signal"))
	return err == nil && st.Size() == 0
}

// leaderTimeline returns the timeline that the node writes on, or 0 if it is in recovery or does
// not respond. It uses the name of the current WAL file, which unlike pg_control_checkpoint() is up
// to date right after a promotion.
func (n *Node) leaderTimeline(ctx context.Context) uint32 {
	var file string
	err := n.withConn(ctx, "query", func(conn *pgx.Conn) error {
		return conn.QueryRow(ctx, `SELECT CASE WHEN pg_is_in_recovery() THEN ''
			ELSE pg_walfile_name(pg_current_wal_insert_lsn()) END`).Scan(&file)
	})
	if err != nil || len(file) < 8 {
		return 0
	}
	timeline, _ := strconv.ParseUint(file[:8], 16, 32) // a WAL file name starts with 8 hexadecimal digits
	return uint32(timeline)
}

// createReplicationSlots creates a replication slot for every other node, so that any of them can follow this
// one. A slot retains no WAL until it is first used.
func (n *Node) createReplicationSlots(ctx context.Context) error {
	return n.withConn(ctx, "create slots on", func(conn *pgx.Conn) error {
		for _, other := range n.cluster.nodes {
			if other == n {
				continue
			}
			if _, err := conn.Exec(ctx, "SELECT pg_create_physical_replication_slot($1)", other.name); err != nil {
				return err
			}
		}
		return nil
	})
}

// PauseReplay pauses WAL replay on a follower and waits until it has paused.
func (n *Node) PauseReplay(ctx context.Context) error {
	return n.withConn(ctx, "pause replay on", func(conn *pgx.Conn) error {
		if _, err := conn.Exec(ctx, "SELECT pg_wal_replay_pause()"); err != nil {
			return err
		}
		return pollUntilTrue(ctx, conn, "SELECT pg_get_wal_replay_pause_state() = 'paused'")
	})
}

// ResumeReplay resumes WAL replay after PauseReplay.
func (n *Node) ResumeReplay(ctx context.Context) error {
	return n.withConn(ctx, "resume replay on", func(conn *pgx.Conn) error {
		_, err := conn.Exec(ctx, "SELECT pg_wal_replay_resume()")
		return err
	})
}

// Hush suspends a leader's background writer until resume is called, so that an idle leader writes
// no WAL. That process otherwise logs the running transactions every 15 seconds
// (LogStandbySnapshot, called from PostgreSQL's bgwriter.c), and no setting disables that. Until
// resume is called, the server can be killed but not shut down.
func (n *Node) Hush(ctx context.Context) (resume func(), err error) {
	var pid int
	err = n.withConn(ctx, "suspend the background writer of", func(conn *pgx.Conn) error {
		const writer = "FROM pg_stat_activity WHERE backend_type = 'background writer'"
		if err := pollUntilTrue(ctx, conn, "SELECT EXISTS (SELECT "+writer+")"); err != nil {
			return err
		}
		if err := conn.QueryRow(ctx, "SELECT pid "+writer).Scan(&pid); err != nil {
			return err
		}
		return syscall.Kill(pid, syscall.SIGSTOP)
	})
	return func() { _ = syscall.Kill(pid, syscall.SIGCONT) }, err // the process may have exited
}

// SetApplyDelay sets a follower's recovery_min_apply_delay to d, in whole milliseconds.
func (n *Node) SetApplyDelay(ctx context.Context, d time.Duration) error {
	return n.Set(ctx, "recovery_min_apply_delay", formatMillis(d))
}

// Set changes a setting with ALTER SYSTEM and reloads the configuration. A setting that needs a
// restart takes effect at the next start. value is passed as one string, so a list setting such as
// search_path can get only one element.
func (n *Node) Set(ctx context.Context, name, value string) error {
	return n.withConn(ctx, "set "+name+" on", func(conn *pgx.Conn) error {
		quoted := "'" + strings.ReplaceAll(value, "'", "''") + "'"
		// A custom setting's name has two parts, each an identifier.
		identifier := pgx.Identifier(strings.Split(name, ".")).Sanitize()
		if _, err := conn.Exec(ctx, "ALTER SYSTEM SET "+identifier+" = "+quoted); err != nil {
			return err
		}
		if err := n.reload(ctx, conn); err != nil || name != "synchronous_standby_names" {
			return err
		}
		return n.awaitSyncStandbyConfig(ctx)
	})
}

// awaitSyncStandbyConfig waits until commits obey a changed synchronous_standby_names. The
// checkpointer publishes that setting (SyncRepUpdateSyncStandbysDefined in syncrep.c), at the
// latest before each checkpoint. Two checkpoints are needed, because one may already have been
// running.
func (n *Node) awaitSyncStandbyConfig(ctx context.Context) error {
	return n.withConn(ctx, "checkpoint", func(conn *pgx.Conn) error {
		for range 2 {
			if _, err := conn.Exec(ctx, "CHECKPOINT"); err != nil {
				return err
			}
		}
		return nil
	})
}

// Reload makes the server reread its configuration files, and waits until it has. New connections
// then use the new configuration, and existing processes have been signalled.
func (n *Node) Reload(ctx context.Context) error {
	return n.withConn(ctx, "reload", func(conn *pgx.Conn) error { return n.reload(ctx, conn) })
}

func (n *Node) reload(ctx context.Context, conn *pgx.Conn) error {
	var before time.Time
	if err := conn.QueryRow(ctx, "SELECT pg_conf_load_time()").Scan(&before); err != nil {
		return err
	}
	if _, err := conn.Exec(ctx, "SELECT pg_reload_conf()"); err != nil {
		return err
	}
	// The postmaster reloads first and then signals its children, including this connection's
	// backend.
	if err := pollUntilTrue(ctx, conn, "SELECT pg_conf_load_time() > $1", before); err != nil {
		return err
	}
	return n.probeConnection(ctx) // the postmaster accepts new connections only after it has signalled all its children
}

// probeConnection opens a TCP connection and waits until the server has accepted and closed it. It
// does not log in.
func (n *Node) probeConnection(ctx context.Context) error {
	conn, err := new(net.Dialer).DialContext(ctx, "tcp", n.ServerAddr())
	if err != nil {
		return err
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	if err := conn.(*net.TCPConn).CloseWrite(); err != nil {
		return err
	}
	_, err = io.Copy(io.Discard, conn)
	return err
}

// Promote promotes a follower to leader on a new timeline, and waits until it accepts writes. The
// other followers keep following the former leader; see Follow.
func (n *Node) Promote(ctx context.Context) error {
	return n.withConn(ctx, "promote", func(conn *pgx.Conn) error {
		if _, err := conn.Exec(ctx, "SELECT pg_promote(false)"); err != nil {
			return err
		}
		return pollUntilTrue(ctx, conn, "SELECT NOT pg_is_in_recovery()")
	})
}

// Follow repoints a follower to another leader. It does not wait for streaming to begin: a follower
// that has replayed beyond the start of the leader's timeline will never stream from it.
func (n *Node) Follow(ctx context.Context, leader *Node) error {
	return n.Set(ctx, "primary_conninfo", n.conninfo(leader))
}

// WaitStreaming waits until every follower, running or not, streams from the
// leader and has replayed what the leader has written up to now. It writes an
// empty logical message on the leader.
func (c *Cluster) WaitStreaming(ctx context.Context) error {
	leader := c.Leader()
	var position string
	err := leader.withConn(ctx, "query", func(conn *pgx.Conn) error {
		// The commit flushes all earlier WAL. Otherwise an idle leader would send its last bytes
		// many seconds later.
		return conn.QueryRow(ctx, "SELECT pg_logical_emit_message(true, '', '')::text").Scan(&position)
	})
	if err != nil {
		return err
	}
	return c.awaitStreaming(ctx, leader, position)
}

// awaitStreaming waits until every other node streams from the leader and has replayed up to the
// LSN in position. It reads pg_stat_replication, which is never ahead of the followers' real
// progress.
func (c *Cluster) awaitStreaming(ctx context.Context, leader *Node, position string) error {
	return leader.withConn(ctx, "wait for the followers of", func(conn *pgx.Conn) error {
		for _, n := range c.nodes {
			if n == leader {
				continue
			}
			err := pollUntilTrue(ctx, conn, `SELECT coalesce(bool_or(state = 'streaming' AND replay_lsn >= $2::text::pg_lsn), false)
				FROM pg_stat_replication WHERE application_name = $1`, n.name, position)
			if err != nil {
				return fmt.Errorf("%s is not streaming, or has not replayed %s: %w", n.name, position, err)
			}
		}
		return nil
	})
}
