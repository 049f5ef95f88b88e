package history

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
)

// Options configure Run. Only Addresses is required.
type Options struct {
	Addresses []string // host:port; assigned to the sessions round-robin
	User      string   // default postgres
	Password  string
	Database  string            // default postgres; Run drops and creates its tables there
	Params    map[string]string // startup parameters of every session

	Sessions int // concurrent sessions, default 32
	Pairs    int // pairs (a write and its reads) per session; 0 means that only Duration limits them
	// time after which no new write-and-read pair starts; 0 means no limit. If Pairs is 0 too,
	// Pairs defaults to 100
	Duration time.Duration
	Pause    time.Duration // delay after each write and its reads

	// Readers is the number of sessions that do not write. They read shared rows every few
	// milliseconds until the writers finish, and connect to ReadersAt, or to Addresses if ReadersAt
	// is nil.
	Readers   int
	ReadersAt []string

	// Token is the name of the setting that holds the session token. If Token is set, each session
	// moves to the next address after every MoveEvery writes (default 8): it reads the token on the
	// old connection and sets it on the new one. If Token is empty, sessions do not move.
	Token     string
	MoveEvery int

	Bound time.Duration // staleness bound; see Check

	Mix     map[Protocol]int // weight of each protocol; nil means equal weights
	Seed    uint64           // 0 picks a random seed, which Result.Seed reports
	Timeout time.Duration    // for one round trip, default 10s; a timeout counts as a lost connection

	// EndsSession lists the SQLSTATEs with which the proxy tells a session that its earlier writes
	// are lost. After such an error the session ends and a new session starts.
	EndsSession []string

	NodeQuery string // a query sent after some reads; its first column names the node that served the last read
	NodeEvery int    // number of write-and-read pairs between two uses of NodeQuery, default 16

	// Ready runs after the tables are created and before the sessions start, for example to wait
	// for the followers. Run returns its error.
	Ready func(context.Context) error
	// InjectFaults runs concurrently with the sessions, to inject faults. Its context ends when the
	// sessions have ended. Run waits for it and returns its error.
	InjectFaults func(context.Context) error
}

// withDefaults returns o with defaults for the unset options.
func (o Options) withDefaults() Options {
	setDefault(&o.User, "postgres")
	setDefault(&o.Database, "postgres")
	setDefault(&o.Sessions, 32)
	setDefault(&o.Timeout, 10*time.Second)
	setDefault(&o.NodeEvery, 16)
	setDefault(&o.MoveEvery, 8)
	if o.ReadersAt == nil {
		o.ReadersAt = o.Addresses
	}
	if o.Pairs == 0 && o.Duration == 0 {
		o.Pairs = 100
	}
	for o.Seed == 0 {
		o.Seed = rand.Uint64()
	}
	if o.Mix == nil {
		o.Mix = make(map[Protocol]int)
		for p := range protocolCount {
			o.Mix[p] = 1
		}
	}
	return o
}

func setDefault[T comparable](field *T, value T) {
	var zero T
	if *field == zero {
		*field = value
	}
}

// run is the state that the sessions of one Run share.
type run struct {
	options       Options
	totalWeight   int // sum of the weights in Options.Mix
	began         time.Time
	sessions      atomic.Int64 // ID of the most recent session
	activeWriters atomic.Int64 // number of goroutines that are still running writing sessions

	mu struct {
		sync.Mutex
		Result
	}
}

// Run creates the tables through the first address, runs the sessions and checks their history.
// Failed statements and lost connections are counted in the result and are not errors. A session
// that loses its connection is replaced by a new session, which need not see its writes. If ctx
// ends, Run stops early without an error.
//
// Only one run at a time may use a database. Events stay in memory, about 1 KB per pair, so a run
// should last minutes at most.
func Run(ctx context.Context, o Options) (*Result, error) {
	if len(o.Addresses) == 0 {
		return nil, errors.New("history: no address")
	}
	r := &run{options: o.withDefaults()}
	for _, weight := range r.options.Mix {
		r.totalWeight += weight
	}
	if r.totalWeight <= 0 {
		return nil, errors.New("history: the mix names no protocol")
	}
	if err := r.createTables(ctx); err != nil {
		return nil, fmt.Errorf("history: set up: %w", err)
	}
	r.began = time.Now()
	r.mu.Errors, r.mu.ErrorExamples, r.mu.Nodes = make(map[string]int), make(map[string]string), make(map[string]int)
	r.mu.EndReasons = make(map[int]string)

	faultCtx, cancel := context.WithCancel(ctx)
	defer cancel()
	meanwhile := make(chan error, 1)
	// This goroutine ends when faultCtx is canceled, after the sessions. Run waits for it below.
	go func() {
		if o.InjectFaults == nil {
			meanwhile <- nil
			return
		}
		meanwhile <- o.InjectFaults(faultCtx)
	}()
	r.activeWriters.Store(int64(r.options.Sessions - r.options.Readers))
	var slots sync.WaitGroup
	for i := range r.options.Sessions {
		// This goroutine ends when its pairs are done or ctx ends. Run waits for it below.
		slots.Go(func() { r.runSessionsInSequence(ctx, i) })
	}
	slots.Wait()
	cancel()
	err := <-meanwhile

	result := &r.mu.Result
	result.Seed, result.Elapsed = r.options.Seed, r.now()
	result.Sessions = int(r.sessions.Load())
	result.Verdict = Check(result.Events, o.Bound)
	if err != nil && !errors.Is(err, context.Canceled) {
		return result, fmt.Errorf("history: inject faults: %w", err)
	}
	return result, nil
}

func (r *run) createTables(ctx context.Context) error {
	c, err := connect(ctx, r.options, r.options.Addresses[0])
	if err != nil {
		return err
	}
	defer c.close()
	for _, sql := range setupStatements {
		responses, err := c.roundTrip(request{statements: []statement{{sql: sql}}})
		if err != nil {
			return err
		}
		if responses[0].err != nil {
			return responses[0].err
		}
	}
	if r.options.Ready == nil {
		return nil
	}
	return r.options.Ready(ctx)
}

// runSessionsInSequence runs one session after another, until it has run Options.Pairs write-and-read pairs or
// the time is up.
func (r *run) runSessionsInSequence(ctx context.Context, i int) {
	rng := rand.New(rand.NewPCG(r.options.Seed, uint64(i)))
	reader, addresses := i < r.options.Readers, r.options.Addresses
	if reader {
		addresses = r.options.ReadersAt
	} else {
		defer r.activeWriters.Add(-1)
	}
	pairs := 0
	for try := i; r.canStartWriteReadPair(ctx, pairs, reader); try++ {
		c, err := connect(ctx, r.options, addresses[try%len(addresses)])
		if err != nil {
			r.countConnError(fmt.Errorf("connect: %w", err))
			pairs++ // count the failed attempt, so that Options.Pairs ends the run even if no connection succeeds
		} else {
			s := &session{
				run: r, id: int(r.sessions.Add(1)), rng: rng, client: c,
				reader: reader, addresses: addresses, addressIndex: try, pairs: pairs,
			}
			err = s.runWriteReadPairs(ctx)
			s.client.close()
			r.recordSessionEnd(s)
			pairs = s.pairs
		}
		if err != nil {
			select {
			case <-ctx.Done():
			case <-time.After(10*time.Millisecond + rand.N(40*time.Millisecond)):
			}
		}
	}
}

// canStartWriteReadPair reports whether a client that has started the given number of write-and-read pairs
// may start another.
func (r *run) canStartWriteReadPair(ctx context.Context, pairs int, reader bool) bool {
	o := &r.options
	within := o.Pairs == 0 || pairs < o.Pairs
	if reader {
		within = r.activeWriters.Load() > 0
	}
	return ctx.Err() == nil && within && (o.Duration == 0 || r.now() < o.Duration)
}

// pickProtocol picks a random protocol by the weights in Options.Mix.
func (r *run) pickProtocol(rng *rand.Rand) Protocol {
	n := rng.IntN(r.totalWeight)
	for p := range protocolCount {
		if n -= r.options.Mix[p]; n < 0 {
			return p
		}
	}
	panic("bug: weights do not add up")
}

func (r *run) now() time.Duration { return time.Since(r.began) }

func (r *run) recordEvents(events []Event) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.mu.Events = append(r.mu.Events, events...)
}

func (r *run) recordSessionEnd(s *session) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if s.endReason != "" {
		r.mu.EndReasons[s.id] = s.endReason
	}
}

func (r *run) countServedBy(node string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.mu.Nodes[node]++
}

// countError counts an error and keeps the first message for its code.
func (r *run) countError(code, text string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.mu.Errors[code]++; r.mu.ErrorExamples[code] == "" {
		r.mu.ErrorExamples[code] = fmt.Sprintf("after %v: %s", r.now(), text)
	}
}

func (r *run) countServerError(err *pgconn.PgError) { r.countError(err.Code, err.Error()) }

// countConnError counts a lost connection, unless the run itself closed it.
func (r *run) countConnError(err error) {
	if errors.Is(err, net.ErrClosed) || errors.Is(err, context.Canceled) {
		return
	}
	r.countError(connErrorCode(err), err.Error())
}
