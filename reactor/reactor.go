//go:build linux

package reactor

import (
	"fmt"
	"log/slog"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/clock"
	"github.com/lsnproxy/lsnproxy/internal/virtualnet"
)

// Options are the engine's settings; the zero value of each means its default.
type Options struct {
	Loops      int // number of event loops; default 1
	BufferSize int // size in bytes of the buffers from Loop.Borrow; default 16384
	// Stall is how long a task may run without parking before it is counted and logged at debug
	// level. At 100 times this value it is logged as a warning. The default is 10ms.
	Stall     time.Duration
	Keepalive Keepalive    // applies to all TCP connections; default off
	Kernel    Kernel       // the loops use Epoll whatever the value
	Log       *slog.Logger // default slog.Default()
}

// Kernel names a kernel I/O interface.
type Kernel string

const (
	// Epoll is the interface that every engine uses.
	Epoll Kernel = "epoll"

	// IOUring makes New log a warning and use Epoll.
	//
	// Deprecated: Use Epoll.
	IOUring Kernel = "io_uring"
)

// Engine is a set of event loops that start and stop together. It is safe for concurrent use.
type Engine struct {
	options   Options
	loops     []*Loop
	ended     atomic.Bool // set once the engine is closing and no loop has work left
	closeOnce sync.Once
	running   sync.WaitGroup
	offloads  sync.WaitGroup
}

// New starts an engine. It fails if the kernel refuses to create an epoll, eventfd or timerfd
// descriptor.
func New(o Options) (*Engine, error) {
	if o.Loops <= 0 {
		o.Loops = 1
	}
	if o.BufferSize <= 0 {
		o.BufferSize = 16384
	}
	if o.Stall <= 0 {
		o.Stall = 10 * time.Millisecond
	}
	if o.Log == nil {
		o.Log = slog.Default()
	}
	if o.Kernel == IOUring {
		o.Log.Warn("io_uring is no longer supported; using epoll")
	}
	pollers, err := newPollers(o.Loops)
	if err != nil {
		return nil, fmt.Errorf("start event loop: %w", err)
	}
	e := &Engine{options: o}
	for _, k := range pollers {
		e.loops = append(e.loops, newLoop(e, k))
	}
	e.running.Add(len(e.loops))
	for _, l := range e.loops {
		// The goroutine ends when Close has been called and no work is left. Close waits for it.
		go l.run()
	}
	return e, nil
}

// newPollers creates one poller per loop. On failure it closes the pollers already created.
func newPollers(loops int) ([]poller, error) {
	var pollers []poller
	for range loops {
		k, err := newEpoll()
		if err != nil {
			for _, made := range pollers {
				made.close()
			}
			return nil, err
		}
		if virtualnet.Active != nil {
			pollers = append(pollers, virtualPoller{k, virtualnet.Active})
		} else {
			pollers = append(pollers, k)
		}
	}
	return pollers, nil
}

// Kernel returns the I/O interface in use, which is always Epoll.
func (e *Engine) Kernel() Kernel { return Epoll }

// Loops returns the engine's loops, always the same ones in the same order.
func (e *Engine) Loops() []*Loop { return e.loops }

// Close stops the engine. It closes every attached connection, resumes parked tasks (Read and Write
// return net.ErrClosed; Wait and Sleep return Closed) and starts the runners registered with
// OnReady, so that they see their connection closed. It returns when all tasks, posted functions,
// offloaded functions and loops have ended. Detached connections must be closed by their owners.
// Close must not be called on a loop.
func (e *Engine) Close() {
	e.closeOnce.Do(func() {
		for _, l := range e.loops {
			l.Post(l.beginShutdown)
		}
		e.running.Wait()
		e.offloads.Wait()
		for _, l := range e.loops {
			l.poller.close()
		}
	})
}

// isAllWorkFinished reports whether no loop has a task or a posted function left. It first sums the
// loops' counts of finished work, and then their counts of started work. The finished count never
// exceeds the started count, so equal sums mean that no work was running at some moment between the
// two passes. Only running work can start more work.
func (e *Engine) isAllWorkFinished() bool {
	var finished, started uint64
	for _, l := range e.loops {
		finished += l.finished.Load()
	}
	for _, l := range e.loops {
		started += l.started.Load()
	}
	return finished == started
}

// stopLoops tells all loops to stop, and wakes them.
func (e *Engine) stopLoops() {
	if e.ended.Swap(true) {
		return
	}
	for _, l := range e.loops {
		l.poller.wake()
	}
}

// epoch is the origin of this package's timestamps, which are nanoseconds on the monotonic clock. A timestamp of 0 means "none".
var epoch = clock.Origin

// now returns the current monotonic time, in nanoseconds since just before the process started.
func now() int64 { return int64(time.Since(epoch)) }

// toMonotonicNanos converts a deadline to nanoseconds since epoch. The zero time becomes 0, meaning no
// deadline.
func toMonotonicNanos(t time.Time) int64 {
	if t.IsZero() {
		return 0
	}
	return max(1, int64(t.Sub(epoch)))
}

// Stat is a snapshot of an engine's statistics.
type Stat struct {
	Loops []LoopStat
}

// LoopStat holds the statistics of one loop. The first group of fields are current values; the
// second are totals since the loop started.
type LoopStat struct {
	Connections int  // attached connections
	Tasks       int  // tasks started and not yet ended, except permanent background tasks
	Runnable    int  // tasks that are running or queued to run
	Parked      int  // tasks that are waiting
	Pooled      int  // idle coroutines kept for reuse
	Buffers     int  // buffers acquired with Loop.Borrow and not yet released
	Courteous   bool // the loop's thread runs as SCHED_BATCH

	Turns   uint64 // iterations of the loop
	Wakeups uint64 // loop iterations caused by a wake-up from another goroutine
	Resumes uint64 // times a task was started or resumed
	Stalls  uint64 // times a task ran longer than Options.Stall without yielding the loop
	Panics  uint64 // tasks and posted functions ended by a panic
}

// Stat returns the current statistics. Any goroutine may call it.
func (e *Engine) Stat() Stat {
	s := Stat{Loops: make([]LoopStat, len(e.loops))}
	for i, l := range e.loops {
		s.Loops[i] = l.count.snapshot()
	}
	return s
}

// counters holds a loop's statistics. Only the loop writes them; any goroutine may read them.
type counters struct {
	connections, tasks, runnable, pooled, buffers atomic.Int64
	turns, wakeups, resumes, stalls, panics       atomic.Uint64
	batchScheduled                                atomic.Bool
}

func (c *counters) snapshot() LoopStat {
	tasks, runnable := int(c.tasks.Load()), int(c.runnable.Load())
	return LoopStat{
		Connections: int(c.connections.Load()),
		Tasks:       tasks,
		Runnable:    runnable,
		Parked:      max(0, tasks-runnable),
		Pooled:      int(c.pooled.Load()),
		Buffers:     int(c.buffers.Load()),
		Courteous:   c.batchScheduled.Load(),
		Turns:       c.turns.Load(),
		Wakeups:     c.wakeups.Load(),
		Resumes:     c.resumes.Load(),
		Stalls:      c.stalls.Load(),
		Panics:      c.panics.Load(),
	}
}

var _ net.Conn = (*Conn)(nil)
