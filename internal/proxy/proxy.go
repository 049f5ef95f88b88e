package proxy

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"github.com/lsnproxy/lsnproxy/admin"
	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/election"
	"github.com/lsnproxy/lsnproxy/failover"
	"github.com/lsnproxy/lsnproxy/internal/config"
	"github.com/lsnproxy/lsnproxy/lagwatch"
	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/pool"
	"github.com/lsnproxy/lsnproxy/reactor"
	"github.com/lsnproxy/lsnproxy/session"
	"github.com/lsnproxy/lsnproxy/topology"
)

// Proxy is a running proxy and owns all of its components. Its exported methods are safe for
// concurrent use. Close must be called exactly once.
type Proxy struct {
	version     string
	defaultHost string

	log      *slog.Logger
	resolver nodeResolver
	board    *topology.Board
	engine   *reactor.Engine
	watcher  *lagwatch.Watcher
	pool     *pool.Pool
	server   *session.Server

	predecessor *oldProcessConn                // the old process of a take-over; nil after a normal start
	listeners   []namedListener                // all listening sockets, to pass on in a take-over
	successor   atomic.Pointer[newProcessConn] // the new process that has taken over from this one; nil until then
	ddlNotices  sync.Once                      // ensures that reporting DDL to other proxies starts only once

	clientListener   net.Listener
	readOnlyListener net.Listener     // nil if listen_read_only is not set
	http             *admin.Port      // nil if the HTTP port is disabled
	election         *election.Node   // nil if the configuration needs no election
	lease            writeLeaseSource // this proxy's time-limited permission to write, granted by the election
	failover         *failover.Runner // nil if the configuration needs no election
	failoverMode     failover.Mode
	commitMonitor    atomic.Pointer[failover.CommitMonitor] // set only if the configuration needs no election
	timelineFile     timelineFile
	remembered       lagwatch.Timeline // the timeline in that file when the proxy started
	controls         controlState

	active         atomic.Pointer[activeConfig] // read with currentConfig; replaced under reload.mu
	reload         reloadState
	stopCertWatch  context.CancelFunc // stops watching the certificate files
	stopDNSRefresh context.CancelFunc // stops the periodic DNS lookups

	ctx        context.Context // canceled when Close begins
	cancel     context.CancelFunc
	background sync.WaitGroup // goroutines that exit when the proxy's context is canceled
	stage      atomic.Int32
}

// The values of Proxy.stage, which /readyz reports.
const (
	stageStarting int32 = iota
	stageServing
	stageStopping
)

var errStarting = errors.New("the proxy is still starting")

// Options are the inputs of a proxy other than its configuration.
type Options struct {
	Version     string       // reported in the status, on the console and to other proxies
	DefaultHost string       // host of the default listen addresses, for SHOW CONFIG; empty means loopback
	Log         *slog.Logger // required
}

// Start opens the client and HTTP ports and serves clients in the background until Close is called.
func Start(c config.Config, o Options) (*Proxy, error) { return startOrTakeOver(nil, c, o) }

// ClientAddr returns the TCP address on which the proxy accepts clients.
func (p *Proxy) ClientAddr() net.Addr { return p.clientListener.Addr() }

// HTTPAddr returns the address of the HTTP port, or nil if there is none.
func (p *Proxy) HTTPAddr() net.Addr {
	if p.http == nil {
		return nil
	}
	return p.http.Addr()
}

// View returns the current snapshot of the cluster.
func (p *Proxy) View() *topology.View { return p.board.View() }

// startOrTakeOver builds and starts a proxy. If the argument old is not nil, the proxy takes
// over the sockets and clients of the running process that it refers to.
func startOrTakeOver(old *oldProcessConn, c config.Config, options Options) (*Proxy, error) {
	log := options.Log
	p := &Proxy{
		version: options.Version, defaultHost: options.DefaultHost, predecessor: old, log: log,
		resolver: nodeResolver{log: log}, timelineFile: timelineFile{path: timelineFilePath(&c), changed: make(chan struct{}, 1)},
	}
	servers, err := p.resolver.resolveServers(context.Background(), &c)
	if err != nil {
		return nil, err
	}
	p.board = topology.NewBoard(servers)
	if p.timelineFile.path == "" && keepsStandaloneRecord(&c) {
		log.Warn("monitor.memory is not set: if this proxy starts while no server accepts writes, it promotes none")
	}
	newest, err := p.timelineFile.read()
	if err != nil {
		return nil, err
	}
	keeper, err := c.OpenCertificates(log)
	if err != nil {
		return nil, fmt.Errorf("tls: %w", err)
	}
	files, err := c.ReadAuthFiles()
	if err != nil {
		return nil, err
	}
	p.active.Store(&activeConfig{Config: c, serverTLS: c.Servers.TLSOptions(), certs: keeper, authFiles: files})
	p.clientListener, err = p.listenForClients("clients "+c.Listen, func() (net.Listener, error) { return openTCP(c.Listen) })
	if err != nil {
		return nil, fmt.Errorf("could not open the client port: %w", err)
	}
	if err := p.listenReadOnly(c); err != nil {
		p.closeClientListeners()
		return nil, err
	}
	loops := c.Engine.Loops
	if loops == 0 {
		loops = max(1, runtime.GOMAXPROCS(0)/2)
	}
	p.engine, err = reactor.New(reactor.Options{Loops: loops, BufferSize: session.BufferSize, Keepalive: c.TCP.KeepaliveOptions(), Kernel: c.Engine.ReactorKernel(), Log: log})
	if err != nil {
		p.closeClientListeners()
		return nil, err
	}
	p.ctx, p.cancel = context.WithCancel(context.Background())
	p.remembered = newest
	watchOptions := p.currentWatcherOptions()
	watchOptions.Newest, watchOptions.Newer = newest, p.timelineFile.notifyChanged
	watchOptions.Acknowledged = func() []lsn.Position { return p.server.Acknowledged() } // the server exists before the watcher starts
	p.watcher = lagwatch.New(p.board, p.engine, watchOptions)
	p.pool = pool.New(poolOptions(c, log))
	o := p.sessionOptions()
	if old != nil {
		broadcast := o.Elsewhere
		o.Elsewhere = func(packet []byte) {
			old.forwardCancelOrDDLNotice(packet)
			if broadcast != nil {
				broadcast(packet)
			}
		}
	}
	p.server = session.NewServer(o, p.engine, p.pool, p.board, p.watcher)
	p.startRestrictionSync(c)
	if err := p.startServices(c); err != nil {
		p.Close(0)
		return nil, err
	}
	p.background.Go(p.watchAuthFiles)
	return p, nil
}

// startServices starts the health checks, the election, failover handling and the listeners. In a
// take-over, it takes them over from the old process.
func (p *Proxy) startServices(c config.Config) error {
	p.watchCertificates()
	p.timelineFile.startWriter(p.board, p.log)
	if p.predecessor != nil {
		p.watcher.Start()
		return p.takeOverFromOldProcess(c)
	}
	httpListener, err := p.listenHTTP(c)
	if err != nil {
		return err
	}
	p.serveHTTP(c, httpListener)
	if err := p.startElection(c, httpListener, nil); err != nil {
		return err
	}
	p.watcher.Start()
	p.startFailover(c)
	p.restartDNSRefresh()
	if err := p.serveClients(c); err != nil {
		return err
	}
	p.stage.Store(stageServing)
	return nil
}

// serveClients starts accepting clients on the TCP ports and the Unix socket.
func (p *Proxy) serveClients(c config.Config) error {
	if err := p.server.Serve(p.clientListener); err != nil {
		return err
	}
	p.serveUnixSocket(c)
	return p.serveReadOnly()
}

// listenHTTP opens the HTTP port. It returns nil if the port is disabled.
func (p *Proxy) listenHTTP(c config.Config) (net.Listener, error) {
	if c.HTTP == "" {
		return nil, nil
	}
	ln, err := p.listenTCP("http", c.HTTP)
	if err != nil {
		return nil, fmt.Errorf("could not open the HTTP port: %w", err)
	}
	return ln, nil
}

// serveHTTP serves the admin API on ln until the proxy closes. It does nothing if ln is nil.
func (p *Proxy) serveHTTP(c config.Config, ln net.Listener) {
	if ln != nil {
		tlsConfig := c.HTTPTLSConfig()
		if tlsConfig != nil { // use the current certificate, which a reload can change
			tlsConfig.GetCertificate = func(*tls.ClientHelloInfo) (*tls.Certificate, error) {
				return p.currentConfig().TLS.KeyPairs()[0].Load()
			}
		}
		p.http = admin.Serve(ln, tlsConfig, p.newHTTPHandler(), p.log)
	}
}

// serveUnixSocket starts accepting clients on the Unix socket, if one is configured. Like
// PostgreSQL, the proxy logs a failure and continues without the socket.
func (p *Proxy) serveUnixSocket(c config.Config) {
	ln, err := p.listenForClients("clients "+c.UnixSocket.Dir+" "+p.clientListener.Addr().String(), func() (net.Listener, error) { return listenUnixSocket(&c.UnixSocket, p.clientListener.Addr()) })
	if err == nil && ln != nil {
		err = p.server.Serve(ln)
	}
	if err != nil {
		p.log.Error("could not open the Unix socket; accepting TCP connections only", "error", err)
	}
}

// watchCertificates stops the previous certificate watcher and starts one that loads renewed
// versions of the current certificate files.
func (p *Proxy) watchCertificates() {
	if p.stopCertWatch != nil {
		p.stopCertWatch()
	}
	var ctx context.Context
	ctx, p.stopCertWatch = context.WithCancel(p.ctx)
	if keeper := p.currentConfig().certs; keeper != nil {
		p.background.Go(func() { keeper.Watch(ctx) })
	}
}

// Close stops all components, beginning with those that depend on others. Clients get the given
// grace period to finish their transactions.
func (p *Proxy) Close(grace time.Duration) {
	p.server.Refuse() // first, so that new clients fail at once and can try another proxy
	p.stage.Store(stageStopping)
	p.reload.mu.Lock()
	p.reload.closed = true
	p.reload.mu.Unlock()
	// needed if startup failed before the session server took ownership of the listeners
	p.closeClientListeners()
	p.cancel()
	awaitPredecessor := p.predecessor.beginShutdown(grace)
	p.background.Wait()
	p.server.Close(grace)
	awaitPredecessor()
	p.pool.Close()
	p.stopFailover()
	p.stopElection()
	p.watcher.Close()
	p.timelineFile.close()
	p.engine.Close()
	if p.http != nil {
		p.http.Close()
	}
	if p.failover != nil {
		p.failover.Close() // last, because a hook that still runs must not keep this proxy the coordinator
	}
}

// checkReady returns the text for /readyz, or an error that says why the proxy cannot serve
// clients.
func (p *Proxy) checkReady() (string, error) {
	switch p.stage.Load() {
	case stageStarting:
		return "", errors.New("the client port is not open yet")
	case stageStopping:
		return "", errors.New("shutting down")
	}
	v := p.board.View()
	followers := CountUsableFollowers(v)
	switch {
	case v.Leader != topology.NoLeader:
		return fmt.Sprintf("leader %s, usable followers: %d of %d", v.Nodes[v.Leader].Address, followers, v.Servers()-1), nil
	case followers > 0:
		return fmt.Sprintf("no leader, usable followers: %d", followers), nil
	default:
		return "", errors.New("neither a leader nor a usable follower\n" + v.Text())
	}
}

// checkWritable returns an error that says why the proxy cannot accept writes now, or nil if it
// can.
func (p *Proxy) checkWritable() error {
	if p.board.View().Leader == topology.NoLeader {
		return errors.New("there is no leader")
	}
	if p.stage.Load() != stageServing || p.election == nil {
		return nil
	}
	if _, _, ok := p.election.MayWrite(time.Now()); !ok {
		why := "this proxy has no write lease"
		if trouble := p.election.State().Trouble; trouble != "" {
			why += ": " + trouble
		}
		return errors.New(why)
	}
	return nil
}

// CountUsableFollowers returns the number of followers in v that can serve reads.
func CountUsableFollowers(v *topology.View) int {
	count := 0
	for i := range v.Nodes {
		if v.Nodes[i].Role == topology.RoleFollower && v.Nodes[i].State == topology.Usable && v.Nodes[i].Drained == 0 {
			count++
		}
	}
	return count
}

func newWatcherOptions(c config.Config, log *slog.Logger) lagwatch.Options {
	return lagwatch.Options{
		User: c.Monitor.User, Password: c.Monitor.Password, Database: c.Monitor.Database,
		Interval: c.Monitor.Interval, Timeout: c.Monitor.Timeout,
		MaxLag: c.Reads.MaxLag, MaxLagBytes: uint64(c.Reads.MaxLagBytes),
		WeightOf: c.NodeWeight, SlowStart: c.Reads.SlowStart,
		Log: log,
	}
}

// currentWatcherOptions returns the watcher's options for the current configuration.
func (p *Proxy) currentWatcherOptions() lagwatch.Options {
	active := p.currentConfig()
	o := newWatcherOptions(active.Config, p.log)
	o.ServerTLS = active.serverTLS
	o.Forget = func(node int) bool { return p.server.Forget(node) }
	return o
}

func poolOptions(c config.Config, log *slog.Logger) pool.Options {
	return pool.Options{
		LimitsOf: c.PoolLimits, Connect: c.Pool.Connect, Log: log,
	}
}

func sessionOptions(c config.Config, files config.AuthFiles, log *slog.Logger) session.Options {
	passwords := make(map[string]string, len(c.Users))
	for _, u := range c.Users {
		passwords[u.Name] = u.Password
	}
	return session.Options{
		Passwords:    passwords,
		Auth:         c.AuthOptions(files),
		Monitor:      backend.Login{User: c.Monitor.User, Password: c.Monitor.Password, Database: c.Monitor.Database},
		LoginTimeout: c.LoginTimeout, Policy: c.Reads.Policy(), Nearest: c.Reads.Prefer == "nearest", Return: c.Reads.ReturnAfter, Silence: c.Reads.Silence, LeaderWait: c.LeaderWait,
		Clients: c.MaxClients, Replications: c.Replication.MaxConnections, Statements: c.MaxPreparedStatements,
		Timeouts: c.Timeouts(), UserTimeouts: c.UserTimeouts(),
		ProxyProtocolFrom: c.ProxyProtocol.Networks(),
		PolicyOf:          c.SessionPolicy,
		WALStream:         c.Monitor.WALStream,
		SyncCommits:       c.Failover.Durability == "sync",
		IgnorePositions:   c.Test.IgnorePositions,
		CancelPeers:       c.CancelPeers,
		NameHosts:         c.ApplicationNameAddHost,
		Logging:           session.Logging{Connections: c.Log.Connections, Disconnections: c.Log.Disconnections, Errors: c.Log.PoolerErrors, Stats: c.Log.Stats, SlowQueries: c.Log.SlowQueries},
		Log:               log,
	}
}

// sessionOptions returns the session server's options for the current configuration.
func (p *Proxy) sessionOptions() session.Options {
	active := p.currentConfig()
	o := sessionOptions(active.Config, active.authFiles, p.log)
	o.Console, o.Monitor.TLS = p.newConsole(), active.serverTLS
	if active.NeedsElection() {
		o.Mandate, o.Elsewhere = &p.lease, p.lease.broadcastToOtherProxies
	}
	if active.certs != nil {
		o.TLS = session.TLS{Config: active.certs.Config, Genuine: active.certs.IsFromFiles(), Require: active.TLS.Mode == "require"}
	}
	return o
}
