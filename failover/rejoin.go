package failover

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os/exec"
	"time"
)

// Rejoin says how to make an old leader, or a follower that has diverged or was away for
// long, a follower of the present leader. It works on files and so runs on the server's
// own host, as the server's user.
//
// What belongs to the server stays its own, in whatever file it stands: its name, port and
// addresses, certificates, slot, tablespaces' places. Only the data comes from the leader.
type Rejoin struct {
	Data   string // the server's data folder
	Source string // connection string to the leader, for rewinding and for replication
	Bin    string // folder of PostgreSQL's programs
	Slot   string // to receive by; "": the one the server is configured with, if any
	Log    *slog.Logger

	// Config is the server's configuration file; "": where the server had it when it ran
	// last, in the data folder, or where Debian has it.
	Config string

	// TablespaceMapping has OLD=NEW for tablespaces that the leader has and this server
	// does not: where they are put on this host instead of OLD.
	TablespaceMapping []string

	// Keep is how many former data folders stay beside the present one when copies have
	// taken their places; 0 stands for one, and less for none.
	Keep int

	// Timeout is how long the server may make no progress before it follows; 0: a minute.
	Timeout time.Duration

	// NoSync leaves it to the system when files get to the disk: for tests.
	NoSync bool

	// Command prepares a program; nil for one that runs as ourselves.
	Command func(program string, args ...string) *exec.Cmd
}

// Run stops the server if it runs and makes it a follower, which is not started. If
// it cannot be rewound, a fresh copy of the leader takes the place of its folder, which
// is kept beside it if it may hold what nobody else has.
func (r *Rejoin) Run(ctx context.Context) error {
	j, err := r.newJob(ctx)
	if err != nil {
		return err
	}
	defer j.close()
	return j.run(ctx)
}

// Follow does what Run does, starts the server, with options for its command line, and
// waits until it receives from the leader what is written there. "" stands for the
// options that it ran with last.
func (r *Rejoin) Follow(ctx context.Context, options string) error {
	j, err := r.newJob(ctx)
	if err != nil {
		return err
	}
	defer j.close()
	if err := j.run(ctx); err != nil {
		return err
	}
	err = j.startAndAwaitStreaming(ctx, options)
	if !errors.Is(err, errWALRemoved) || j.copied {
		return err
	}
	// It was there a moment ago.
	if err := j.stop(ctx); err != nil {
		return err
	}
	if err := j.replaceWithBackup(ctx, err); err != nil {
		return j.withServerState(err)
	}
	return j.startAndAwaitStreaming(ctx, options)
}

// Start starts a server that was made a follower by Run, with options for its command
// line, and waits until it accepts connections.
func (r *Rejoin) Start(ctx context.Context, options string) error {
	r.setDefaults()
	h, err := r.findServer(ctx)
	if err != nil {
		return err
	}
	return h.startServer(ctx, options)
}

func (r *Rejoin) setDefaults() {
	if r.Log == nil {
		r.Log = slog.New(slog.DiscardHandler)
	}
	if r.Timeout <= 0 {
		r.Timeout = time.Minute
	}
	if r.Keep == 0 {
		r.Keep = 1
	}
}

// job is one time that a server rejoins.
type job struct {
	*localServer
	leader *leaderConn

	segmentSize    uint64   // of a segment of log
	hasArchive     bool     // the server can restore log from one
	standbyName    string   // by which the leader will know it
	upstream       Conninfo // what it will receive by
	raisedSettings []string // settings in which it is below the leader, which a follower must not be

	copyReason error // why the data folder has to be replaced in any case

	mayHaveUniqueData bool // the data folder may hold what nobody else has
	copied            bool // a fresh copy has taken its place
	inconsistent      bool // it is neither what it was nor what it is to be
}

// newJob asks and checks all that can be while the server may still run.
func (r *Rejoin) newJob(ctx context.Context) (*job, error) {
	r.setDefaults()
	h, err := r.findServer(ctx)
	if err != nil {
		return nil, err
	}
	j := &job{localServer: h, mayHaveUniqueData: true}
	control, err := h.readControlFile(ctx)
	if err != nil {
		return nil, err
	}
	if j.segmentSize, err = parseSegmentSize(control); err != nil {
		return nil, err
	}
	command, err := h.readSetting(ctx, "restore_command")
	if err != nil {
		return nil, err
	}
	j.hasArchive = command != ""
	conninfo, err := h.readSetting(ctx, "primary_conninfo")
	if err != nil {
		return nil, err
	}
	if err := h.mkdir(h.workDir()); err != nil {
		return nil, fmt.Errorf("log has to be kept beside the data folder: %w", err)
	}
	if j.leader, err = r.connectLeader(ctx, h); err != nil {
		j.removeWorkDir()
		return nil, fmt.Errorf("the leader: %w", err)
	}
	if j.raisedSettings, err = j.leader.settingsToRaise(ctx, h); err != nil {
		j.close()
		return nil, err
	}
	if j.copyReason, err = j.prepareNewTablespaces(ctx); err != nil {
		j.close()
		return nil, fmt.Errorf("the leader: %w", err)
	}
	if h.interruptedRewind {
		j.copyReason, j.inconsistent = errors.New("an earlier rewind was cut short"), true
	}
	j.upstream = j.leader.primaryConninfo(ctx, conninfo)
	if j.standbyName = j.upstream.Get("application_name"); j.standbyName == "" {
		if j.standbyName, err = h.readSetting(ctx, "cluster_name"); err != nil {
			j.close()
			return nil, err
		}
	}
	return j, nil
}

func (j *job) close() {
	j.removeWorkDir()
	j.leader.close()
}

// run stops the server and makes it a follower.
func (j *job) run(ctx context.Context) error {
	if err := j.saveWAL(); err != nil {
		return err
	}
	if err := j.stop(ctx); err != nil {
		return err
	}
	err := j.copyReason
	if err == nil {
		err = j.rewind(ctx)
	}
	if err != nil && ctx.Err() == nil {
		err = j.replaceWithBackup(ctx, err)
	}
	if err != nil {
		return j.withServerState(err)
	}
	j.leader.slotCreated = false // the slot has an owner
	j.leader.warnDuplicateName(ctx, j.standbyName)
	return nil
}

// withServerState adds to an error how the server was left.
func (j *job) withServerState(err error) error {
	if j.inconsistent {
		return fmt.Errorf("%w; the server is stopped, and must not be started before it has rejoined: try again", err)
	}
	return fmt.Errorf("%w; the server is stopped, and %s is as it was", err, j.data)
}
