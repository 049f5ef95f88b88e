package agent

import (
	"context"
	"errors"
	"maps"
	"regexp"
	"syscall"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/pgproc"
	"github.com/lsnproxy/lsnproxy/lsn"
)

// stopLeader stops a server that must not accept writes, and guards it against a restart as a leader.
// A fast shutdown would resume the server, and wait for followers that may be unreachable.
func (a *agent) stopLeader(s *state) (err error) {
	if s.server.writable { // otherwise shutDownLeader has written the guard, and the order may concern a later timeline
		err = a.writeGuard(s)
	}
	if s.server.stopping || hasPendingShutdownSignal(s.server.pid) || s.order.OtherLeader != "" { // otherwise its lease could return during the wait
		finishArchiveCommand(s.server.pid, s.timeout)
	}
	return errors.Join(err, killServer(a.Data))
}

// finishArchiveCommand lets the archiver finish its command. An immediate shutdown would end that command, which
// can leave a partial file in the archive.
func finishArchiveCommand(postmaster int, limit time.Duration) {
	archiver := pgproc.StopArchiver(postmaster)
	for begun := time.Now(); archiver != 0 && !isProcessIdle(archiver) && time.Since(begun) < limit; {
		time.Sleep(10 * time.Millisecond)
	}
}

// shutDownLeader begins a fast shutdown for a switchover. It returns when the server has noticed.
func (a *agent) shutDownLeader(ctx context.Context, s *state) error {
	if err := a.writeGuard(s); err != nil {
		return err
	}
	lagging := findLaggingSenders(s.server.pid)
	if err := signalProcesses([]int{s.server.pid}, syscall.SIGINT); err != nil {
		return err
	}
	for begun := time.Now(); ctx.Err() == nil && isLockFileReady(a.Data) && time.Since(begun) < s.pollInterval(); {
		time.Sleep(time.Millisecond)
	}
	a.endStalledSenders(ctx, lagging)
	return nil
}

// senderStallTime is how long a WAL sender that has WAL to send may send none during a shutdown.
const senderStallTime = 500 * time.Millisecond

// endStalledSenders ends those of the WAL senders that stay at the given LSN. The shutdown checkpoint would wait
// for one with a full socket until wal_sender_timeout.
func (a *agent) endStalledSenders(ctx context.Context, senders map[int]lsn.LSN) {
	for begun := time.Now(); len(senders) > 0 && ctx.Err() == nil && time.Since(begun) < 2*senderStallTime; time.Sleep(20 * time.Millisecond) {
		for pid, sent := range senders {
			if readSentLSN(pid) != sent {
				delete(senders, pid)
			} else if time.Since(begun) > senderStallTime { // after the first signal, it waits to send its error message
				a.Log.Warn("ending a stalled WAL sender, which holds up the shutdown", "pid", pid)
				_ = syscall.Kill(pid, syscall.SIGTERM) // it may have ended meanwhile
			}
		}
	}
}

// findLaggingSenders returns the LSNs, by process ID, of the physical WAL senders that have sent less than another.
func findLaggingSenders(postmaster int) map[int]lsn.LSN {
	senders, furthest := map[int]lsn.LSN{}, lsn.LSN(0)
	for _, pid := range pgproc.ListChildren(postmaster) {
		senders[pid] = readSentLSN(pid)
		furthest = max(furthest, senders[pid])
	}
	maps.DeleteFunc(senders, func(_ int, sent lsn.LSN) bool { return sent == 0 || sent == furthest })
	return senders
}

var senderTitle = regexp.MustCompile(`^postgres: (?:.*: )?walsender .* streaming ([0-9A-F]+/[0-9A-F]+)[ \x00]*$`)

// readSentLSN returns how much a physical WAL sender has sent, or 0 for another process.
func readSentLSN(pid int) (sent lsn.LSN) {
	if m := senderTitle.FindStringSubmatch(pgproc.ReadTitle(pid)); m != nil {
		sent, _ = lsn.Parse(m[1]) // the server wrote it
	}
	return sent
}
