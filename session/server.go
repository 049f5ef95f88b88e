package session

import (
	"container/list"
	"context"
	"crypto/rand"
	"encoding/binary"
	"log/slog"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/clienterr"
	"github.com/lsnproxy/lsnproxy/internal/definitions"
	"github.com/lsnproxy/lsnproxy/internal/memory"
	"github.com/lsnproxy/lsnproxy/internal/placement"
	"github.com/lsnproxy/lsnproxy/internal/walstream"
	"github.com/lsnproxy/lsnproxy/lagwatch"
	"github.com/lsnproxy/lsnproxy/pool"
	"github.com/lsnproxy/lsnproxy/reactor"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/topology"
)

// Options are what every session follows.
type Options struct {
	// Passwords are users' own: for logging in to the servers, and for having clients prove who
	// they are. What a server keeps of a password will do for the latter. The others' are looked
	// up, as Auth says.
	Passwords map[string]string
	Auth      Auth
	TLS       TLS // with clients

	LoginTimeout time.Duration    // a client must have logged in by then
	Policy       placement.Policy // of reads, where nothing else is said
	Nearest      bool             // prefer the follower that is least behind, whatever the weights
	Return       time.Duration    // how often a session looks whether it can go back to the follower that is its own by weight; 0: never
	Silence      time.Duration    // a follower that has neither answered nor refused for so long is given up by those who wait for it; 0: never
	LeaderWait   time.Duration    // how long a statement waits while there is no leader
	Overtake     time.Duration    // how long it waits for the leader to show what its session has seen on a follower; 0: a second
	Escort       time.Duration    // how long a commit is held back for a follower to have it, while others read at level service; 0: 10 ms
	Clients      int              // most clients at once; 0: no limit
	Replications int              // most replication connections at once
	Statements   int              // most statements prepared on one server connection
	NameHosts    bool             // servers see a client's address in its application_name

	// Monitor is a login that servers let in whatever becomes of the clients' roles, for
	// questions of the proxy's own; its database does not count. All connections to servers
	// are encrypted as its TLS says.
	Monitor backend.Login

	// WALStream makes the proxy stream the leader's WAL with the Monitor login, to learn which tables each commit changes.
	WALStream bool

	PolicyOf func(database, user string) Policy // nil: the zero Policy for all

	Console *Console // nil: there is none

	Mandate   Mandate             // nil: this proxy writes to whoever leads
	Elsewhere func(packet []byte) // takes cancel requests for sessions of other proxies; nil: there are none

	// IgnorePositions makes reads go to any usable follower. It breaks every
	// promise: it exists so that a test can show that the checker would notice.
	IgnorePositions bool

	Log     *slog.Logger
	Logging Logging
}

// Server accepts clients and owns their sessions.
type Server struct {
	config   atomic.Pointer[activeConfig] // see options
	engine   *reactor.Engine
	loops    []*loopState // by loop, in the engine's order
	pool     *pool.Pool
	board    *topology.Board
	watcher  *lagwatch.Watcher
	stream   *walstream.Stream
	catalogs *definitions.Keeper
	log      *slog.Logger

	// Each of these is declared in the file that is about it.
	shutdownState     // drain.go: how far its end has come, and what that waits for
	takeOverState     // handover.go: another process that serves clients, too
	authState         // auth_host.go: who may come in
	clientGauges      // how many clients are there
	serverStats       // counters.go: what has happened
	sharedConsistency // level.go: what all sessions together know of the leader's commits
	barrier           pauseBarrier
	rejectedSettings  sync.Map // of lack
	logLimiter        logLimiter
	noShortcut        atomic.Bool // for the test that compares the two ways

	mu struct {
		sync.Mutex
		databases    map[string]*database
		byPID        map[uint32]*session    // clients that may be cancelled
		clientCounts map[clientLimitKey]int // clients that have logged in
		readPolicies map[placement.Policy]*placement.Policy
		lastPID      uint32
	}
}

// clientGauges is how many clients are connected.
type clientGauges struct {
	numClients       atomic.Int64 // all
	numAuthenticated atomic.Int64 // of them, those who have proved who they are, but for the console's
	numPendingAuth   atomic.Int64 // of them, those who have not and are listened to
	numReplication   atomic.Int64 // of them, replication connections
}

// loopState is the sessions of one loop. Only that loop touches it.
type loopState struct {
	loop     *reactor.Loop
	sessions map[*session]struct{}

	pendingAuth list.List // of *session: listened to, the one that has said nothing for longest first

	numClients        atomic.Int64
	counts            loopCounts
	handOversInFlight int             // sessions on their way to another process
	freeRequestStates []*requestState // that nobody works at
	freeStepSlices    [][]step        // room for those of cycles
	stmtNames         nameCache       // of statements
	connSpecs         connSpecCache
	speculationBudget speculationBudget
	waitTracker       waitTracker // of reads, for a follower

	freeShadowReads []*shadowRead // of dry runs (advice.go), idle
	roundRobinNode  int           // the follower that a plain balancer would have chosen last
}

// NewServer makes a server that runs its sessions on the loops of engine.
func NewServer(o Options, engine *reactor.Engine, p *pool.Pool, board *topology.Board, watch *lagwatch.Watcher) *Server {
	s := &Server{engine: engine, pool: p, board: board, watcher: watch, log: o.Log}
	s.ctx, s.cancelCtx = context.WithCancel(context.Background())
	for _, l := range engine.Loops() {
		s.loops = append(s.loops, &loopState{
			loop: l, sessions: make(map[*session]struct{}), counts: loopCounts{nodes: make([]nodeCounts, maxNodes)},
			freeStepSlices: make([][]step, 0, maxFreeStepSlices), connSpecs: make(connSpecCache),
		})
	}
	s.mu.databases = make(map[string]*database)
	s.mu.byPID = make(map[uint32]*session)
	s.mu.clientCounts = make(map[clientLimitKey]int)
	s.mu.readPolicies = make(map[placement.Policy]*placement.Policy)
	s.config.Store(&activeConfig{o})
	s.mu.lastPID = randomSeed() // clients may come with a number from another process
	s.subscribeToServerChanges()
	s.startWALStream()
	s.catalogs = definitions.New(s.ctx, definitions.Options{
		Board: board, Watch: watch, Stream: s.stream, OnTemplateStatus: p.SetTemplate, Log: s.log,
		MonitorLogin: func() backend.Login { return s.options().Monitor },
	})
	s.auth = s.newAuthenticator(&o)
	s.background.Add(3)
	go s.fenceLoop()     // owned by the server: ends with ctx, Close waits for it
	go s.nodeCheckLoop() // likewise
	go s.statsLoop()     // likewise
	return s
}

// Serve accepts clients on ln until Close, which closes ln.
func (s *Server) Serve(ln net.Listener) error {
	stop, err := s.engine.Admit(ln, s.acceptClient)
	if err != nil {
		return err
	}
	s.listenerStops = append(s.listenerStops, func() {
		stop()
		_ = ln.Close()
	})
	return nil
}

// acceptClient gives a new client to the loop that has the fewest. It runs on one of them.
func (s *Server) acceptClient(l *reactor.Loop, client *reactor.Conn) {
	ls := s.reserveLeastLoadedLoop(l)
	begin := func() {
		if err := ls.loop.Attach(client); err != nil {
			ls.numClients.Add(-1)
			s.log.Warn("client connection lost before it began", "client", client.RemoteAddr(), "error", err)
			return
		}
		ls.loop.Start(s.newSession(ls, client))
	}
	if ls.loop == l {
		begin()
	} else if !ls.loop.Post(begin) { // it has ended
		ls.numClients.Add(-1)
		_ = client.Close()
	}
}

// reserveLeastLoadedLoop returns the loop that has the fewest clients, which is to get another; near, if it is
// one of several.
func (s *Server) reserveLeastLoadedLoop(preferred *reactor.Loop) *loopState {
	ls := s.loops[0]
	for _, x := range s.loops[1:] {
		if n, least := x.numClients.Load(), ls.numClients.Load(); n < least || n == least && x.loop == preferred {
			ls = x
		}
	}
	ls.numClients.Add(1)
	return ls
}

// newSession makes the session of a client that h has got. It runs on the loop.
func (s *Server) newSession(ls *loopState, client *reactor.Conn) *session {
	x := &session{srv: s, loopState: ls, loop: ls.loop, client: client}
	x.txnStatus, x.connSpec = idleStatus, emptyConnSpec
	policy := &s.options().Policy
	x.policy, x.basePolicy, x.sessionPolicy, x.tracksReads = policy, policy, policy, true
	x.tokenState, x.followerRead = memory.New(), memory.NewFollowerRead()
	x.traffic = ls.counts.trafficFor("")
	x.connectedAt = time.Now()
	client.OnHangUp(x.handleClientHangUp)
	ls.sessions[x] = struct{}{}
	s.numClients.Add(1)
	x.id = s.counters.Clients.Add(1)
	return x
}

// removeSession takes a session that has ended off the books. It runs on its loop.
func (s *Server) removeSession(x *session) {
	delete(x.loopState.sessions, x)
	x.loopState.numClients.Add(-1)
	s.numClients.Add(-1)
	if x.authenticated {
		s.numAuthenticated.Add(-1)
	}
	s.mu.Lock()
	if s.mu.byPID[x.pid] == x {
		delete(s.mu.byPID, x.pid)
		s.uncountClientLocked(x)
	}
	s.mu.Unlock()
}

// registerSession counts the session, if its policy allows one more, and gives it a key
// that it can be cancelled with, and a process id if it is not at home on a
// connection; longKey is for protocol 3.2, which allows more than 4 bytes.
func (s *Server) registerSession(x *session, p Policy, longKey bool) error {
	key := make([]byte, 4)
	if longKey {
		key = make([]byte, 32)
	}
	if _, err := rand.Read(key); err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := s.countClientLocked(x, p); err != nil {
		return err
	}
	for x.pid == 0 || s.mu.byPID[x.pid] != nil { // not at home anywhere, or in the place of one that is not there any more
		s.mu.lastPID++
		x.pid = firstSyntheticPID + s.mu.lastPID%firstSyntheticPID
	}
	x.cancelKey = string(key)
	s.mu.byPID[x.pid] = x
	return nil
}

// firstSyntheticPID is the first number that no process has (PID_MAX_LIMIT of Linux is
// far below).
const firstSyntheticPID = 1 << 30

// errProxyShuttingDown ends a session when the server closes.
var errProxyShuttingDown = clienterr.ErrShutdown

const maxNodes = topology.MaxNodes

// MaxNodes is the most nodes that can be configured.
const MaxNodes = maxNodes

// Stat is what the sessions have done.
type Stat struct {
	Connected, Replicating      int64    // clients now; of them, replication connections
	Clients, Replications       uint64   // ever connected
	Reads, Writes               []uint64 // statements by node
	ReadsBy                     []Reads
	Fallbacks                   []Fallbacks // of reads for which no follower would do
	NotReads                    []NotReads
	Replays                     map[string]uint64 // statements refused by a follower and run again on the leader, by SQLSTATE
	Retries                     uint64
	Shortcuts                   uint64 // reads that took the shortcut all the way
	WrongGuesses                uint64 // reads at level strong that were sent before the leader had answered, and had to run again
	Silent                      uint64 // connections given up to followers from which nothing came
	Waits, WaitsSpent           uint64
	WaitTimes                   []uint64 // waits by how long they took: to each of WaitBounds from the one before; the last: longer
	Waited                      time.Duration
	Guards, GuardsShort, Probes uint64
	Aligned                     uint64 // connections brought in line with a session's settings
	Overtakes, OvertakesSpent   uint64
	OutcomeUnknown, LostWrites  uint64
	FatesUnknown                uint64 // sessions told that nobody knows whether a write is lost
	StaleAllowed                uint64
	TokensImported              uint64
	TokensRefused               uint64
	Cancels, Panics             uint64
	Pins                        map[string]uint64 // times sessions began to hold on to their connection, by why
	Pinned                      int64             // sessions that do
	Strangers                   int64             // clients now that have not proved who they are
	LoginsRefused               uint64            // clients that could not prove it
	LoginsDelayed               uint64            // proofs that were answered late, after many failures from their address
	StrangersDropped            uint64            // clients sent away since too many had proved nothing
	Lookups                     uint64            // questions to servers about those who log in

	MostClients int // that may be there at once; 0: no limit
	Databases   []Traffic
	Advice      []Advice // of dry runs
}

// Stat returns the figures. It waits for every loop, so it must not be called on one.
func (s *Server) Stat() Stat {
	c := &s.counters
	st := Stat{
		Connected: s.numClients.Load(), Clients: c.Clients.Load(),
		Replicating: s.numReplication.Load(), Replications: c.Replications.Load(),
		Retries: c.Retries.Load(), Silent: c.SilentConnections.Load(),
		Guards: c.ReplayChecks.Load(), GuardsShort: c.ReplayChecksFailed.Load(), Aligned: c.SettingsSyncs.Load(),
		Overtakes: c.LeaderVisibilityWaits.Load(), OvertakesSpent: c.LeaderVisibilityTimeouts.Load(),
		OutcomeUnknown: c.UnknownOutcomes.Load(), LostWrites: c.LostWrites.Load(), FatesUnknown: c.UnknownWriteStatuses.Load(),
		TokensImported: c.TokensImported.Load(), TokensRefused: c.TokensRefused.Load(),
		Strangers: s.numPendingAuth.Load(), StrangersDropped: c.StrangersDropped.Load(),
		LoginsRefused: c.LoginsRefused.Load(), LoginsDelayed: c.LoginsDelayed.Load(), Lookups: c.Lookups.Load(),
		WrongGuesses: c.WrongGuesses.Load(),
		Cancels:      c.Cancels.Load(), Panics: c.Panics.Load(), Pinned: c.Pinned.Load(), Pins: make(map[string]uint64),
	}
	counted := s.sumLoopCounts()
	counted.fillStat(&st)
	st.NotReads = counted.nonReadsByReason()
	st.MostClients, st.Databases, st.Advice = s.options().Clients, counted.sortedTraffic(), counted.sortedAdvice()
	for i := range c.Pins {
		if n := c.Pins[i].Load(); n > 0 {
			st.Pins[route.Pin(1<<i).String()] = n
		}
	}
	return st
}

// randomSeed spreads the sessions over the followers.
func randomSeed() uint32 {
	var b [4]byte
	_, _ = rand.Read(b[:])
	return binary.BigEndian.Uint32(b[:])
}
