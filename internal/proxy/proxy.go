package proxy

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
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
	"github.com/lsnproxy/lsnproxy/pool"
	"github.com/lsnproxy/lsnproxy/reactor"
	"github.com/lsnproxy/lsnproxy/session"
	"github.com/lsnproxy/lsnproxy/topology"
)

// Proxy is the graph of everything that runs, from the bottom to the top.
type Proxy struct {
	version     string
	defaultHost string

	log      *slog.Logger
	meanings meanings
	board    *topology.Board
	engine   *reactor.Engine
	watch    *lagwatch.Watcher
	pool     *pool.Pool
	server   *session.Server

	before    *predecessor // whose place this process takes; nil: none
	listeners []listener   // all of them, for a successor

	clients  net.Listener
	http     *admin.Port      // nil without one
	election *election.Node   // nil for one proxy alone
	mandate  mandate          // that election gives this proxy
	failover *failover.Runner // nil if nobody need say who leads
	mode     failover.Mode
	memory   memory

	setup   atomic.Pointer[setup] // see present
	origin  origin
	unwatch context.CancelFunc // the certificates' files
	unseek  context.CancelFunc // the servers that records name

	ctx     context.Context // ends when close begins
	stop    context.CancelFunc
	working sync.WaitGroup // goroutines that end with ctx
	stage   atomic.Int32
}

// The stages of a proxy's life, for /readyz.
const (
	starting int32 = iota
	serving
	stopping
)

// Options are the inputs of a proxy other than its configuration.
type Options struct {
	Version     string       // reported in the status, on the console and to other proxies
	DefaultHost string       // host of the default listen addresses, for SHOW CONFIG; empty means loopback
	Log         *slog.Logger // required
}

// Start opens the client and HTTP ports and serves clients in the background until Close.
func Start(c config.Config, o Options) (*Proxy, error) { return startAfter(nil, c, o) }

// ClientAddr returns the TCP address on which the proxy accepts clients.
func (p *Proxy) ClientAddr() net.Addr { return p.clients.Addr() }

// HTTPAddr returns the address of the HTTP port, or nil if there is none.
func (p *Proxy) HTTPAddr() net.Addr {
	if p.http == nil {
		return nil
	}
	return p.http.Addr()
}

// View returns the current snapshot of the cluster.
func (p *Proxy) View() *topology.View { return p.board.View() }

// startAfter is startProxy in the place of another process; nil: of none.
func startAfter(before *predecessor, c config.Config, options Options) (*Proxy, error) {
	log := options.Log
	p := &Proxy{
		version: options.Version, defaultHost: options.DefaultHost, before: before, log: log,
		meanings: meanings{log: log}, memory: memory{file: c.Monitor.Memory, newer: make(chan struct{}, 1)},
	}
	servers, err := p.meanings.servers(context.Background(), &c)
	if err != nil {
		return nil, err
	}
	p.board = topology.NewBoard(servers)
	newest, err := recall(c.Monitor.Memory)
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
	p.setup.Store(&setup{Config: c, tls: c.Servers.TLSOptions(), certs: keeper, files: files})
	if p.clients, err = p.listenForClients("clients "+c.Listen, func() (net.Listener, error) { return openTCP(c.Listen) }); err != nil {
		return nil, fmt.Errorf("open the client port: %w", err)
	}
	loops := c.Engine.Loops
	if loops == 0 {
		loops = max(1, runtime.GOMAXPROCS(0)/2)
	}
	p.engine, err = reactor.New(reactor.Options{Loops: loops, BufferSize: session.BufferSize, Keepalive: c.TCP.KeepaliveOptions(), Kernel: c.Engine.ReactorKernel(), Log: log})
	if err != nil {
		p.clients.Close()
		return nil, err
	}
	p.ctx, p.stop = context.WithCancel(context.Background())
	watching := p.watchOptions()
	watching.Newest, watching.Newer = newest, p.memory.note
	p.watch = lagwatch.New(p.board, p.engine, watching)
	p.pool = pool.New(poolOptions(c, log))
	o := p.sessionOptions()
	if before != nil {
		others := o.Elsewhere
		o.Elsewhere = func(packet []byte) {
			before.cancel(packet)
			if others != nil {
				others(packet)
			}
		}
	}
	p.server = session.NewServer(o, p.engine, p.pool, p.board, p.watch)
	if err := p.open(c); err != nil {
		p.Close(0)
		return nil, err
	}
	p.working.Go(p.watchAuthFiles)
	return p, nil
}

func (p *Proxy) open(c config.Config) error {
	p.watchCertificates()
	p.memory.keep(p.board, p.log)
	if p.before != nil {
		p.watch.Start()
		return p.succeed(c)
	}
	web, err := p.listenHTTP(c)
	if err != nil {
		return err
	}
	p.serveHTTP(c, web)
	if err := p.startElection(c, web, nil); err != nil {
		return err
	}
	p.watch.Start()
	p.startFailover(c)
	p.seekServers()
	if err := p.serveClients(c); err != nil {
		return err
	}
	p.stage.Store(serving)
	return nil
}

// serveClients accepts them until close.
func (p *Proxy) serveClients(c config.Config) error {
	if err := p.server.Serve(p.clients); err != nil {
		return err
	}
	p.serveUnixSocket(c)
	return nil
}

// listenHTTP opens the port for HTTP; nil: none is wanted.
func (p *Proxy) listenHTTP(c config.Config) (net.Listener, error) {
	if c.HTTP == "" {
		return nil, nil
	}
	ln, err := p.listenTCP("http", c.HTTP)
	if err != nil {
		return nil, fmt.Errorf("open the HTTP port: %w", err)
	}
	return ln, nil
}

// serveHTTP serves HTTP until close; nil: not at all.
func (p *Proxy) serveHTTP(c config.Config, ln net.Listener) {
	if ln != nil {
		handler := admin.Handler(p.source(), p.version, p.log)
		guarded := func(w http.ResponseWriter, r *http.Request) {
			now, guard := p.present(), admin.Guard
			if now.HTTPTokenRequired {
				guard = admin.RequireToken
			}
			guard(handler, now.HTTPToken).ServeHTTP(w, r)
		}
		encrypted := c.HTTPTLSConfig()
		if encrypted != nil { // by the certificate of the moment
			encrypted.GetCertificate = func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return p.present().TLS.KeyPairs()[0].Load() }
		}
		p.http = admin.Serve(ln, encrypted, http.HandlerFunc(guarded), p.log)
	}
}

// serveUnixSocket has clients come by a socket, too, until the server closes. As PostgreSQL, the proxy
// runs without it if need be.
func (p *Proxy) serveUnixSocket(c config.Config) {
	ln, err := p.listenForClients("clients "+c.UnixSocket.Dir+" "+p.clients.Addr().String(), func() (net.Listener, error) { return listenUnixSocket(&c.UnixSocket, p.clients.Addr()) })
	if err == nil && ln != nil {
		err = p.server.Serve(ln)
	}
	if err != nil {
		p.log.Error("there is no Unix socket: clients come by TCP only", "error", err)
	}
}

// watchCertificates takes up renewed files until close, or until there are other ones.
func (p *Proxy) watchCertificates() {
	if p.unwatch != nil {
		p.unwatch()
	}
	var ctx context.Context
	ctx, p.unwatch = context.WithCancel(p.ctx)
	if keeper := p.present().certs; keeper != nil {
		p.working.Go(func() { keeper.Watch(ctx) })
	}
}

// Close ends what startProxy began, from the top to the bottom. Clients may
// finish their transactions for as long as grace.
func (p *Proxy) Close(grace time.Duration) {
	p.server.Refuse() // first, so that new clients are refused at once and go elsewhere
	p.stage.Store(stopping)
	p.origin.mu.Lock()
	p.origin.closed = true
	p.origin.mu.Unlock()
	p.clients.Close() // if the server was not given it yet
	p.stop()
	p.working.Wait()
	p.server.Close(grace)
	p.pool.Close()
	p.stopFailover()
	p.stopElection()
	p.watch.Close()
	p.memory.close()
	p.engine.Close()
	if p.http != nil {
		p.http.Close()
	}
}

// ready says in what way the proxy can serve, or why it cannot.
func (p *Proxy) ready() (string, error) {
	switch p.stage.Load() {
	case starting:
		return "", errors.New("the client port is not open yet")
	case stopping:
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

// writes says why nothing new can be written through this proxy at the moment.
func (p *Proxy) writes() error {
	if p.board.View().Leader == topology.NoLeader {
		return errors.New("there is no leader")
	}
	if p.stage.Load() != serving || p.election == nil {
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

func CountUsableFollowers(v *topology.View) int {
	count := 0
	for i := range v.Nodes {
		if v.Nodes[i].Role == topology.RoleFollower && v.Nodes[i].State == topology.Usable {
			count++
		}
	}
	return count
}

func watchOptions(c config.Config, log *slog.Logger) lagwatch.Options {
	return lagwatch.Options{
		User: c.Monitor.User, Password: c.Monitor.Password, Database: c.Monitor.Database,
		Interval: c.Monitor.Interval, Timeout: c.Monitor.Timeout,
		MaxLag: c.Reads.MaxLag, MaxLagBytes: uint64(c.Reads.MaxLagBytes),
		WeightOf: c.NodeWeight, SlowStart: c.Reads.SlowStart,
		Log: log,
	}
}

// watchOptions are those of the moment.
func (p *Proxy) watchOptions() lagwatch.Options {
	now := p.present()
	o := watchOptions(now.Config, p.log)
	o.ServerTLS = now.tls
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
		PolicyOf:        c.SessionPolicy,
		WALStream:       c.Monitor.WALStream,
		IgnorePositions: c.Test.IgnorePositions,
		NameHosts:       c.ApplicationNameAddHost,
		Logging:         session.Logging{Connections: c.Log.Connections, Disconnections: c.Log.Disconnections, Errors: c.Log.PoolerErrors, Stats: c.Log.Stats},
		Log:             log,
	}
}

// sessionOptions are those of the moment.
func (p *Proxy) sessionOptions() session.Options {
	now := p.present()
	o := sessionOptions(now.Config, now.files, p.log)
	o.Console, o.Monitor.TLS = p.console(), now.tls
	if now.NeedsElection() {
		o.Mandate, o.Elsewhere = &p.mandate, p.mandate.elsewhere
	}
	if now.certs != nil {
		o.TLS = session.TLS{Config: now.certs.Config, Genuine: now.certs.Genuine(), Require: now.TLS.Mode == "require"}
	}
	return o
}
