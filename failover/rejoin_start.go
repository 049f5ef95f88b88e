package failover

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"time"

	"github.com/lsnproxy/lsnproxy/lsn"
)

// startAndAwaitStreaming starts the server and waits until it receives what the leader writes.
func (j *job) startAndAwaitStreaming(ctx context.Context, options string) error {
	end, err := ForceFlush(ctx, j.leader.conn) // so that there is something to receive
	if err != nil {
		return err
	}
	var since time.Time
	if err := j.leader.conn.QueryRow(ctx, "SELECT clock_timestamp()").Scan(&since); err != nil {
		return err
	}
	if err = j.startServer(ctx, options); err == nil {
		err = j.waitWhileProgressing(ctx, func() (bool, string, error) {
			at, err := j.receivedLSN(ctx, since)
			return at >= end, at.String(), err
		})
	}
	if err == nil {
		j.Log.Info("it follows", "data", j.Data, "leader", j.leader.info.Get("host"), "slot", j.leader.slot)
		return nil
	}
	if next, segmentErr := j.firstNeededSegment(ctx); segmentErr == nil && errors.Is(j.leader.checkHasSegment(ctx, next, j.segmentSize), errWALRemoved) {
		return errWALRemoved
	}
	return fmt.Errorf("it does not follow: %w", err)
}

// startServer starts the server, with options for its command line, or those that it had last,
// and waits until it accepts connections.
func (h *localServer) startServer(ctx context.Context, options string) error {
	if options == "" {
		options = shellQuote(h.options)
	}
	options = strings.TrimSpace(shellQuote(h.serverArgs()) + " " + options)
	log := h.logFile()
	if st, err := os.Stat(log); err == nil {
		h.logOffset = st.Size()
	}
	// How long pg_ctl waits is for us to say.
	ctx, cancel := context.WithCancel(ctx)
	ended, err := make(chan struct{}), error(nil)
	defer func() { cancel(); <-ended }()
	go func() {
		defer close(ended)
		_, err = h.runProgram(ctx, "pg_ctl", "start", "-D", h.startDir, "-w", "-t", "1000000", "-l", log, "-o", options)
	}()
	return h.waitWhileProgressing(ctx, func() (bool, string, error) {
		select {
		case <-ended:
			return true, "", err
		default:
			return false, h.processTitle("startup"), nil // it has the file of log that is replayed
		}
	})
}

// waitWhileProgressing asks again and again whether something is done, for as long as what it tells of its
// progress changes now and then.
func (h *localServer) waitWhileProgressing(ctx context.Context, done func() (yes bool, progress string, err error)) error {
	last, changed := "", time.Now()
	for {
		yes, progress, err := done()
		if err == nil && yes {
			return nil
		}
		if progress != last {
			last, changed = progress, time.Now()
		}
		if err == nil && time.Since(changed) > h.Timeout {
			err = fmt.Errorf("there was no progress for %v", h.Timeout)
		}
		if err != nil {
			return fmt.Errorf("%w; its log, %s, says: %s", err, h.logFile(), h.lastLoggedError())
		}
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-time.After(50 * time.Millisecond):
		}
	}
}

// processTitle is that of the server's process of a kind, such as "startup".
func (h *localServer) processTitle(kind string) string {
	lock, _ := os.ReadFile(h.path("postmaster.pid")) // it may not be there yet
	pid, _, _ := strings.Cut(string(lock), "\n")
	children, _ := os.ReadFile(filepath.Join("/proc", pid, "task", pid, "children"))
	for child := range strings.FieldsSeq(string(children)) {
		title, _ := os.ReadFile(filepath.Join("/proc", child, "cmdline"))
		if strings.Contains(string(title), kind) {
			return string(title)
		}
	}
	return ""
}

// logFile is where the server's log goes when we start it: to Debian's place if it is one of
// Debian's clusters.
func (h *localServer) logFile() string {
	if cluster, ok := strings.CutPrefix(filepath.Dir(h.config), "/etc/postgresql/"); ok {
		path := "/var/log/postgresql/postgresql-" + strings.ReplaceAll(cluster, "/", "-") + ".log"
		if f, err := os.OpenFile(path, os.O_APPEND|os.O_WRONLY, 0); err == nil {
			_ = f.Close()
			return path
		}
	}
	return h.path("rejoin.log")
}

var errorLine = regexp.MustCompile(`(?m)^.*(FATAL|PANIC|ERROR): .*$`)

// lastLoggedError is the last error in the server's log since it was started.
func (h *localServer) lastLoggedError() string {
	path, from := h.logFile(), h.logOffset
	// A collector of its own has the rest ("current_logfiles" in the manual).
	if now, err := os.ReadFile(h.path("current_logfiles")); err == nil {
		if _, name, ok := strings.Cut(strings.TrimSpace(lastLine(string(now))), " "); ok {
			if path, from = name, 0; !filepath.IsAbs(name) {
				path = h.path(name)
			}
		}
	}
	text, err := os.ReadFile(path)
	if err != nil {
		return err.Error()
	}
	text = text[min(int(from), len(text)):]
	if all := errorLine.FindAll(text, -1); len(all) > 0 {
		return string(all[len(all)-1])
	}
	return lastLine(string(text))
}

var walReceiverTitle = regexp.MustCompile(`walreceiver streaming ([0-9A-F]+/[0-9A-F]+)`)

// receivedLSN is how far the server has received since a time: as its slot says, or without one
// the title of its receiver. If titles are not kept up to date (update_process_title), the
// leader tells those who may see it.
func (j *job) receivedLSN(ctx context.Context, since time.Time) (lsn.LSN, error) {
	if m := walReceiverTitle.FindStringSubmatch(j.processTitle("walreceiver")); m != nil && j.leader.slot == "" {
		return lsn.Parse(m[1])
	}
	var text string
	err := j.leader.conn.QueryRow(ctx, `SELECT COALESCE(CASE WHEN $1 <> ''
 THEN (SELECT restart_lsn FROM pg_replication_slots WHERE slot_name = $1 AND active)
 ELSE (SELECT max(flush_lsn) FROM pg_stat_replication WHERE state = 'streaming' AND backend_start > $2 AND application_name = $3)
 END, '0/0')::text`, j.leader.slot, since, j.standbyName).Scan(&text)
	if err != nil {
		return 0, err
	}
	return lsn.Parse(text)
}
