package session

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"log/slog"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/cancel"
	"github.com/lsnproxy/lsnproxy/internal/checkout"
	"github.com/lsnproxy/lsnproxy/internal/clienterr"
	"github.com/lsnproxy/lsnproxy/internal/clientsettings"
	"github.com/lsnproxy/lsnproxy/internal/definitions"
	"github.com/lsnproxy/lsnproxy/internal/frontend"
	"github.com/lsnproxy/lsnproxy/internal/handshake"
	"github.com/lsnproxy/lsnproxy/internal/placement"
	"github.com/lsnproxy/lsnproxy/internal/querystats"
	"github.com/lsnproxy/lsnproxy/internal/readplan"
	"github.com/lsnproxy/lsnproxy/internal/request"
	"github.com/lsnproxy/lsnproxy/internal/standbycheck"
	"github.com/lsnproxy/lsnproxy/internal/stats"
	"github.com/lsnproxy/lsnproxy/internal/token"
	"github.com/lsnproxy/lsnproxy/internal/wait"
	"github.com/lsnproxy/lsnproxy/internal/walstream"
	"github.com/lsnproxy/lsnproxy/lagwatch"
	"github.com/lsnproxy/lsnproxy/pool"
	"github.com/lsnproxy/lsnproxy/reactor"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/topology"
)

// Options configures a Server and all of its sessions.
type Options struct {
	// Passwords maps role names to passwords, which are used to log in to the servers and to
	// authenticate clients. A password hash is sufficient for authenticating clients. The Auth
	// field says how to look up roles that are not in this map.
	Passwords map[string]string
	Auth      Auth
	TLS       TLS // TLS for client connections

	// ProxyProtocolFrom lists the networks whose connections must begin with a PROXY protocol header.
	ProxyProtocolFrom []netip.Prefix

	LoginTimeout time.Duration    // time limit for a client's login
	Policy       placement.Policy // default read policy
	Nearest      bool             // prefer the follower with the least lag, ignoring weights
	// Return is how often a session tries to move back to the follower that the configured weights
	// assign to it. Zero means never.
	Return     time.Duration
	Silence    time.Duration // time after which connections to an unresponsive server are closed; 0: never
	LeaderWait time.Duration // how long a statement waits while there is no leader
	// Overtake is how long a statement waits for a commit that the session saw on a follower to
	// become visible on the leader. Zero means 1 s.
	Overtake time.Duration
	// Escort has no effect.
	//
	// Deprecated: a commit's acknowledgement does not wait for a follower.
	Escort time.Duration

	Clients      int  // maximum number of clients; 0: no limit
	Replications int  // maximum number of replication connections
	Statements   int  // maximum number of prepared statements per server connection
	NameHosts    bool // append the client's address to its application_name

	Timeouts     Timeouts            // limits on queries and idle clients; a change applies to all sessions at once
	UserTimeouts map[string]Timeouts // replaces Timeouts for the listed users

	// Monitor is the login for the proxy's own queries, independent of the clients' roles. Its
	// database is used only by SyncCommits. Its TLS setting applies to all server connections.
	Monitor backend.Login

	// SyncCommits makes the proxy report SQLSTATE 08007, instead of PostgreSQL's success, for a
	// commit that was cancelled while it waited for a synchronous standby.
	SyncCommits bool

	// WALStream makes the proxy stream the leader's WAL with the Monitor login, to learn which tables each commit changes.
	WALStream bool

	PolicyOf func(database, user string) Policy // returns the policy for a database and user; nil: the zero Policy

	Console *Console // the admin console; nil disables it

	// Mandate is the write lease, which permits this proxy to write to the leader. If it is nil,
	// the proxy may always write.
	Mandate   Mandate
	Elsewhere func(packet []byte) // forwards cancel requests for sessions of other proxies; may be nil

	// CancelPeers lists the addresses (host:port) at which other proxies accept clients. A cancel
	// request that matches no local session is forwarded to every IP address of these hosts.
	CancelPeers []string

	// IgnorePositions sends reads to any usable follower, which breaks every consistency guarantee.
	// It exists so that tests can show that the history checker detects stale reads.
	IgnorePositions bool

	Log     *slog.Logger
	Logging Logging
}

// Server accepts clients and owns their sessions. Its state is shared by all event loops and
// protected by mutexes or atomics. Methods that wait for every loop must not be called on a loop.
type Server struct {
	config   atomic.Pointer[activeConfig] // read through Server.options
	engine   *reactor.Engine
	loops    []*loopState // one per event loop, in the engine's order
	pool     *pool.Pool
	board    *topology.Board
	watcher  *lagwatch.Watcher
	stream   *walstream.Stream
	cluster  wait.Cluster // the three fields above
	catalogs *definitions.Keeper
	log      *slog.Logger

	// Each embedded struct is declared in the file that implements its subject.
	shutdownState     // server_shutdown.go: progress of the shutdown
	takeOverState     // takeover_send.go: the other process of a take-over
	authState         // login_auth.go: client authentication
	clientGauges      // numbers of connected clients
	serverStats       // stats_counters.go: event counters
	sharedConsistency // read_placement.go: what all sessions know about the leader's commits
	barrier           pauseBarrier
	sources           checkout.Cluster
	peerClients       PeerClients // nil if there are no other proxies
	cutover           cutoverState
	rejectedSettings  clientsettings.Rejections
	logLimiter        stats.LogLimiter
	standbyChecker    *standbycheck.Checker
	blocked           querystats.Blocked
	peerCancels       cancel.Forwarder
	storedBytes       atomic.Int64  // size of the prepared statements of all sessions (package prepared)
	sweepRequests     chan struct{} // wakes the goroutine that enforces timeouts
	// disables the fast path for reads (the shortcut), for the test that compares it with the
	// general path
	noShortcut  atomic.Bool
	spareWait   atomic.Int64 // replaces spareConnTimeout in tests, unless it is 0
	catalogWait atomic.Int64 // replaces firstCatalogTimeout in the same way
	noHomeConns atomic.Bool  // in tests, no session gets a home connection

	mu struct {
		sync.Mutex
		databases    map[string]*database
		byPID        map[uint32]*session    // sessions by process ID, for cancel requests
		clientCounts map[clientLimitKey]int // logged-in clients per database and per role
		readPolicies map[placement.Policy]*placement.Policy
		lastPID      uint32
	}
}

// clientGauges counts the connected clients.
type clientGauges struct {
	numClients       atomic.Int64 // all clients
	numAuthenticated atomic.Int64 // authenticated clients, excluding console clients
	numPendingAuth   atomic.Int64 // unauthenticated clients whose input the proxy is waiting for
	numReplication   atomic.Int64 // replication connections
}

// loopState holds the sessions and caches of one event loop. Only that loop accesses it, except for
// the atomic numClients.
type loopState struct {
	loop     *reactor.Loop
	sessions map[*session]struct{}

	pendingAuth handshake.Pending

	numClients        atomic.Int64
	counts            stats.Loop
	handOversInFlight int             // sessions being handed over to the new process
	freeRequestStates []*requestState // free list of request states
	requests          request.Loop
	connSpecs         checkout.SpecCache
	speculationBudget readplan.SpeculationBudget

	freeSimulatedReads []*simulatedRead // free list of the simulated reads of dry-run mode (read_dry_run.go)
	roundRobinNode     int              // in dry-run mode, the follower that the simulated round-robin balancer chose last
}

// NewServer returns a server that runs its sessions on the loops of engine, and starts its
// background goroutines.
func NewServer(o Options, engine *reactor.Engine, p *pool.Pool, board *topology.Board, watch *lagwatch.Watcher) *Server {
	s := &Server{engine: engine, pool: p, board: board, watcher: watch, log: o.Log}
	s.ctx, s.cancelCtx = context.WithCancel(context.Background())
	for _, l := range engine.Loops() {
		ls := &loopState{
			loop: l, sessions: make(map[*session]struct{}), counts: stats.NewLoop(maxNodes),
			connSpecs:   make(checkout.SpecCache),
			pendingAuth: handshake.Pending{Total: &s.numPendingAuth, Dropped: &s.counters.StrangersDropped},
		}
		ls.requests = request.Loop{Queries: &ls.counts.Queries, Blocked: &s.blocked}
		s.loops = append(s.loops, ls)
	}
	s.mu.databases = make(map[string]*database)
	s.mu.byPID = make(map[uint32]*session)
	s.mu.clientCounts = make(map[clientLimitKey]int)
	s.mu.readPolicies = make(map[placement.Policy]*placement.Policy)
	s.config.Store(newActiveConfig(o))
	s.sweepRequests = make(chan struct{}, 1)
	s.mu.lastPID = randomSeed() // random, to avoid the IDs of clients handed over from another process
	s.watchForReplacedServers()
	s.startWALStream()
	s.peerCancels.Background, s.peerCancels.Log = &s.background, o.Log
	s.tokens = token.Shared{Board: board, Watcher: watch, Acked: &s.reads.Acked, Counters: &s.counters}
	s.cluster = wait.Cluster{Board: board, Watcher: watch, Stream: s.stream}
	s.catalogs = definitions.New(s.ctx, definitions.Options{
		Board: board, Watch: watch, Stream: s.stream, OnTemplateStatus: p.SetTemplate, Log: s.log,
		MonitorLogin: func() backend.Login { return s.options().Monitor },
	})
	s.watchDatabases()
	s.auth = s.newAuthenticator(&o)
	s.sources = checkout.Cluster{Pool: p, Board: board, Watcher: watch, Auth: s.auth}
	s.standbyChecker = newStandbyChecker(s)
	s.background.Add(3)
	go s.fenceLoop()     // exits when s.ctx is cancelled; Close waits for it
	go s.nodeCheckLoop() // exits when s.ctx is cancelled; Close waits for it
	go s.statsLoop()     // exits when s.ctx is cancelled; Close waits for it
	s.background.Add(1)
	go s.timeoutLoop() // exits when s.ctx is cancelled; Close waits for it
	return s
}

// Serve starts accepting clients on ln and returns immediately. Close closes ln.
func (s *Server) Serve(ln net.Listener) error { return s.serve(ln, false) }

func (s *Server) serve(ln net.Listener, readOnly bool) error {
	stop, err := s.engine.Admit(ln, func(l *reactor.Loop, client *reactor.Conn) { s.acceptClient(l, client, readOnly) })
	if err != nil {
		return err
	}
	s.listenerStops = append(s.listenerStops, func() {
		stop()
		_ = ln.Close()
	})
	return nil
}

// acceptClient assigns a new client to the loop with the fewest clients. It runs on l, the loop
// that accepted the connection.
func (s *Server) acceptClient(l *reactor.Loop, client *reactor.Conn, readOnly bool) {
	ls := s.reserveLeastLoadedLoop(l)
	begin := func() {
		if err := ls.loop.Attach(client); err != nil {
			ls.numClients.Add(-1)
			s.log.Warn("could not attach client connection to an event loop", "client", client.RemoteAddr(), "error", err)
			return
		}
		x := s.newSession(ls, client)
		x.readOnlyEndpoint = readOnly
		ls.loop.Start(x)
	}
	if ls.loop == l {
		begin()
	} else if !ls.loop.Post(begin) { // the loop has stopped
		ls.numClients.Add(-1)
		_ = client.Close()
	}
}

// reserveLeastLoadedLoop returns the event loop with the fewest clients and increments its client
// count. The preferred loop wins a tie.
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

// newSession creates the session for a new client. It must run on the event loop that ls belongs
// to.
func (s *Server) newSession(ls *loopState, client *reactor.Conn) *session {
	x := &session{srv: s, loopState: ls, loop: ls.loop, client: client}
	x.waiter.Cluster, x.held.Counters = &s.cluster, &s.counters
	x.source = checkout.NewSource(&s.sources, x.shouldStopWaiting)
	x.affinity.Seed = randomSeed()
	policy := &s.options().Policy
	x.policy.Current, x.policy.Base, x.policy.Session = policy, policy, policy
	x.token = token.New(&s.tokens, (*host)(x))
	x.traffic = ls.counts.TrafficFor("")
	x.connectedAt = time.Now()
	client.OnHangUp(x.handleClientHangUp)
	ls.sessions[x] = struct{}{}
	s.numClients.Add(1)
	x.id = s.counters.Clients.Add(1)
	return x
}

// removeSession unregisters a session that has ended and updates the client counts. It runs on the
// session's loop.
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
		s.decrementClientCountsLocked(x)
	}
	s.mu.Unlock()
}

// registerSession applies the client limits of the policy p and gives the session a cancel key. A
// session that has no server process ID of its own also gets a synthetic one. longKey selects a
// 32-byte key, which protocol 3.2 allows.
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
	if err := s.incrementClientCountsLocked(x, p); err != nil {
		return err
	}
	// Assign a synthetic process ID if the session has none, or if another session still uses its
	// ID.
	for x.pid == 0 || s.mu.byPID[x.pid] != nil {
		s.mu.lastPID++
		x.pid = firstSyntheticPID + s.mu.lastPID%firstSyntheticPID
	}
	x.cancelKey = string(key)
	s.mu.byPID[x.pid] = x
	return nil
}

// firstSyntheticPID is the lowest synthetic process ID. It is far above Linux's PID_MAX_LIMIT, so
// no real process has such an ID.
const firstSyntheticPID = 1 << 30

// errProxyShuttingDown ends a session when the server closes.
var errProxyShuttingDown = clienterr.ErrShutdown

const maxNodes = topology.MaxNodes

// MaxNodes is the maximum number of configured nodes.
const MaxNodes = maxNodes

// Stat is a snapshot of the server's gauges and counters.
type Stat struct {
	Connected, Replicating int64    // current clients, and the replication connections among them
	Clients, Replications  uint64   // total accepted clients and replication connections
	Reads, Writes          []uint64 // statement counts, indexed by node
	ReadsBy                []Reads
	Fallbacks              []Fallbacks // reads that no follower could serve
	NotReads               []NotReads
	Replays                map[string]uint64 // reads retried on the leader after a follower's error, by SQLSTATE
	Retries                uint64
	Shortcuts              uint64 // reads that the event loop served without starting a task
	// reads at level strong that were sent before the leader had reported its latest commit, and
	// had to be retried
	WrongGuesses                uint64
	Silent                      uint64 // connections closed because a server stopped responding
	Waits, WaitsSpent           uint64
	WaitTimes                   []uint64 // histogram of waits for a follower; the Durations type defines the buckets
	Waited                      time.Duration
	Guards, GuardsShort, Probes uint64
	Aligned                     uint64 // times that a session's settings were applied to a server connection
	Overtakes, OvertakesSpent   uint64
	OutcomeUnknown, LostWrites  uint64
	FatesUnknown                uint64 // LS003 errors: it is unknown whether a write survived a failover
	StaleAllowed                uint64
	TokensImported              uint64
	TokensRefused               uint64
	Cancels, Panics             uint64
	Pins                        map[string]uint64 // times that a session was pinned, by reason
	Pinned                      int64             // sessions that are pinned now
	Strangers                   int64             // clients that are waiting to authenticate now
	LoginsRefused               uint64            // logins that failed authentication
	LoginsDelayed               uint64            // authentication responses delayed after repeated failures from an address
	StrangersDropped            uint64            // unauthenticated clients disconnected because too many were waiting
	Lookups                     uint64            // role lookups sent to servers

	MostClients int // the limit on clients; 0: no limit
	Databases   []Traffic
	Advice      []Advice // results of dry runs
}

// Stat returns the current statistics. It waits for every event loop, so it must not be called from
// an event loop.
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
	fillStat(&st, &counted)
	st.NotReads = counted.NotReadsByReason()
	st.MostClients, st.Databases, st.Advice = s.options().Clients, counted.SortedTraffic(), counted.SortedAdvice()
	for i := range c.Pins {
		if n := c.Pins[i].Load(); n > 0 {
			st.Pins[route.Pin(1<<i).String()] = n
		}
	}
	return st
}

// randomSeed returns a random number, which is used to spread sessions over the followers.
func randomSeed() uint32 {
	var b [4]byte
	_, _ = rand.Read(b[:])
	return binary.BigEndian.Uint32(b[:])
}

// BufferSize is the buffer size that sessions expect the I/O engine to use.
const BufferSize = frontend.BufferSize
