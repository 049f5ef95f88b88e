package demo

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/failover"
	"github.com/lsnproxy/lsnproxy/internal/agent"
	"github.com/lsnproxy/lsnproxy/internal/child"
	"github.com/lsnproxy/lsnproxy/internal/config"
	"github.com/lsnproxy/lsnproxy/internal/placement"
	"github.com/lsnproxy/lsnproxy/internal/proxy"
	"github.com/lsnproxy/lsnproxy/internal/walstream"
	"github.com/lsnproxy/lsnproxy/pgcluster"
)

// Options are the inputs of a demo.
type Options struct {
	Source     config.Source
	Followers  int
	ApplyDelay time.Duration
	Dir, PGBin string
	Proxies    int
	Secure     bool

	Version string // reported by the proxy

	// StartCluster starts the servers. It is pgcluster.Start, except in tests, which avoid initdb.
	StartCluster func(context.Context, pgcluster.Options) (*pgcluster.Cluster, error)
}

// Run starts a local cluster and the proxy, and runs command against them. Without a command
// it waits for a signal.
func Run(o Options, command []string) error {
	d := demo{Options: o}
	return d.run(command)
}

// demo is a local PostgreSQL cluster with one or more proxies in front of it.
type demo struct {
	Options

	cluster    *pgcluster.Cluster
	proxy      *proxy.Proxy // the in-process proxy; nil if there are several
	fleet      *Fleet       // the proxy processes; nil if there is only one proxy
	stopAgents func()       // nil unless failover.mode is promote
	config     config.Config
}

// startTimeout limits the time to start the cluster and the proxies.
const startTimeout = time.Minute

func (d *demo) run(command []string) (err error) {
	signals := make(chan os.Signal, 2)
	signal.Notify(signals, os.Interrupt, syscall.SIGTERM, syscall.SIGHUP)
	sessionEnv := config.ClearLibpqEnv()
	quiet := len(command) > 0
	if d.Proxies < 1 {
		return fmt.Errorf("--proxies %d: must be at least 1", d.Proxies)
	}
	if !quiet || d.Proxies > 1 {
		d.Source.Overrides = slices.Insert(d.Source.Overrides, 0, "failover.mode=promote")
	}
	if quiet {
		// Insert this default first, so that --set can override the log level.
		d.Source.Overrides = slices.Insert(d.Source.Overrides, 0, "log.level=warn")
	}
	d.config, err = config.Load(d.Source)
	if err != nil {
		return err
	}
	defer func() {
		signal.Stop(signals) // a further signal kills this process, and the watchdog stops the servers
		if failed := d.stop(); failed != nil {
			fmt.Fprintln(os.Stderr, "lsnproxy:", failed)
			err = child.ExitStatus(1)
		}
	}()
	if err := d.start(signals, quiet); err != nil {
		return err
	}
	if !quiet {
		d.printInstructions(os.Stdout)
		<-signals
		return nil
	}
	return runCommand(command, d.commandEnv(sessionEnv), signals)
}

// start starts the cluster and the proxies and waits until all followers can serve reads. A signal
// aborts the start with exit status 128 plus the signal number.
func (d *demo) start(signals <-chan os.Signal, quiet bool) error {
	ctx, cancel := context.WithTimeoutCause(context.Background(), startTimeout, fmt.Errorf("not ready within %v", startTimeout))
	defer cancel()
	started := make(chan error, 1)
	// Both branches below wait for this goroutine.
	go func() { started <- d.launch(ctx, quiet) }()
	select {
	case err := <-started:
		return err
	case s := <-signals:
		cancel()
		<-started
		return child.ExitStatus(128 + int(s.(syscall.Signal)))
	}
}

func (d *demo) launch(ctx context.Context, quiet bool) (err error) {
	o := pgcluster.Options{Followers: d.Followers, Dir: d.Dir, PGBin: d.PGBin, ApplyDelay: d.ApplyDelay}
	if d.Secure {
		o.TLS, o.HBA = true, []string{pgcluster.DemandSCRAM}
	}
	d.cluster, err = d.StartCluster(ctx, o)
	if err != nil {
		return err
	}
	if d.Secure {
		if err := d.setUpSecurity(ctx); err != nil {
			return err
		}
	}
	d.config.Console.Users = []string{"postgres"}
	for _, n := range d.cluster.Nodes() {
		d.config.Nodes = append(d.config.Nodes, n.Addr())
	}
	if d.Proxies > 1 {
		return d.startProxyProcesses(ctx)
	}
	if d.config.HTTP == "" && d.config.Failover.Mode == failover.Promote {
		d.config.HTTP = "127.0.0.1:0" // the agents need it
	}
	level := new(slog.LevelVar)
	level.Set(d.config.Log.Level)
	if quiet && d.config.Log.Level == slog.LevelWarn {
		// Hide the warnings about node states that are normal during startup.
		level.Set(slog.LevelError)
	}
	log := config.NewLogger(d.config.Log, level, os.Stderr)
	d.proxy, err = proxy.Start(d.config, proxy.Options{Version: d.Version, DefaultHost: d.Source.DefaultHost, Log: log})
	if err != nil {
		return err
	}
	if err := d.awaitFollowers(ctx); err != nil {
		return err
	}
	if err := d.awaitCatalog(ctx); err != nil {
		return err
	}
	level.Set(d.config.Log.Level)
	d.config.LogWarnings(log)
	d.startAgents(log)
	return nil
}

func (d *demo) startProxyProcesses(ctx context.Context) (err error) {
	self, err := os.Executable()
	if err != nil {
		return err
	}
	d.fleet, err = StartFleet(self, filepath.Join(d.cluster.Dir(), "proxies"), d.config, d.Source.Overrides, d.Proxies, nil)
	if err != nil {
		return err
	}
	for {
		err := d.fleet.CheckReady(ctx, d.Followers)
		if err == nil {
			err = d.awaitCatalog(ctx)
		}
		if err == nil {
			d.startAgents(config.NewLogger(d.config.Log, d.config.Log.Level, os.Stderr))
			return nil
		}
		if ended := (*fatalError)(nil); errors.As(err, &ended) {
			return err
		}
		select {
		case <-ctx.Done():
			return fmt.Errorf("%w: %w", context.Cause(ctx), err)
		case <-time.After(20 * time.Millisecond):
		}
	}
}

// startAgents starts an agent for each server if failover.mode is promote.
func (d *demo) startAgents(log *slog.Logger) {
	if d.config.Failover.Mode != failover.Promote {
		return
	}
	o := agent.Options{Token: d.config.HTTPToken, Log: log}
	_, address := d.proxyAddresses()
	switch {
	case d.fleet != nil:
		o.Proxies = d.fleet.HTTPURLs()
	case d.config.HTTPTLS:
		o.Proxies, o.TLS = []string{"https://" + address}, trustOnly(d.config.HTTPTLSConfig())
	default:
		o.Proxies = []string{"http://" + address}
	}
	d.stopAgents = StartAgents(d.cluster, o)
}

func (d *demo) awaitFollowers(ctx context.Context) error {
	for {
		v := d.proxy.View()
		// A WAL stream that starts later would invalidate the catalog that awaitCatalog waits for.
		if v.Leader >= 0 && proxy.CountUsableFollowers(v) == d.Followers && d.proxy.Status().Reads.Stream.State != string(walstream.Connecting) {
			return nil
		}
		select {
		case <-ctx.Done():
			return fmt.Errorf("%w:\n%s", context.Cause(ctx), v.Text())
		case <-time.After(5 * time.Millisecond):
		}
	}
}

// awaitCatalog waits until every proxy has loaded the catalog. A proxy loads it after the first
// login to a database, and until then sends all reads to the leader.
func (d *demo) awaitCatalog(ctx context.Context) error {
	clients, _ := d.proxyAddresses()
	for _, address := range clients {
		for {
			rows, err := backend.Ask(ctx, address, d.superuserLogin(), "EXPLAIN (LSNPROXY) SELECT 1")
			if err == nil && !strings.Contains(fmt.Sprint(rows), placement.WhyNoCatalog.String()) {
				break
			}
			select {
			case <-ctx.Done():
				return fmt.Errorf("%w: the proxy at %s returned %q, %w", context.Cause(ctx), address, rows, err)
			case <-time.After(10 * time.Millisecond):
			}
		}
	}
	return nil
}

// stop stops the proxies and the cluster, as far as they were started.
func (d *demo) stop() error {
	if d.stopAgents != nil {
		d.stopAgents()
	}
	if d.proxy != nil {
		d.proxy.Close(0)
	}
	if d.fleet != nil {
		d.fleet.Stop()
	}
	if d.cluster == nil {
		return nil
	}
	return d.cluster.Stop()
}

// printInstructions prints the addresses of the proxies and servers, and commands to try.
func (d *demo) printInstructions(w io.Writer) {
	clients, httpAddr := d.proxyAddresses()
	host, port, _ := net.SplitHostPort(clients[0]) // always a valid address
	to := fmt.Sprintf(" -h %s -p %s -U %s postgres ", host, port, d.clientUser())
	psql, pgbench := d.programPath("psql")+to, d.programPath("pgbench")+to

	fmt.Fprintln(w)
	for i, address := range clients {
		fmt.Fprintf(w, "  proxy      %s\n", address)
		if d.fleet != nil {
			fmt.Fprintf(w, "             HTTP %s, log %s\n", httpAddr, d.fleet.Members[i].LogFile)
		}
	}
	leader := d.cluster.Leader()
	for _, n := range d.cluster.Nodes() {
		role := "follower"
		if n == leader {
			role = "leader"
		}
		fmt.Fprintf(w, "  %-9s  %s\n", role, n.Addr())
	}
	fmt.Fprintf(w, "  directory  %s\n\nTry in another terminal:\n\n", d.cluster.Dir())
	if d.Secure {
		fmt.Fprintf(w, "# the password, and the CA that verifies the proxy\nexport %s\n\n", strings.Join(d.clientAuthEnv(), " "))
	}
	fmt.Fprint(w, "# write a row, read it, and show which server ran the read and why (followers serve a new table after a moment)\n",
		psql, `-c "CREATE TABLE IF NOT EXISTS notes (body text)"`, "\n",
		psql, `-c "INSERT INTO notes VALUES ('hello')" -c "SELECT count(*) FROM notes" -c "SHOW lsnproxy.node"`, "\n\n",
		"# run ten seconds of load with 10% writes\n",
		pgbench, "-i -q && ", pgbench, "-c 8 -T 10 -b select-only@9 -b tpcb-like@1\n\n")
	fmt.Fprint(w, "# query the admin console\n", d.superuserPasswordPrefix(), d.programPath("psql"), fmt.Sprintf(" -h %s -p %s -U postgres %s ", host, port, d.config.Console.Database),
		`-c "SHOW NODES" -c "SHOW HELP"`, "\n\n")
	if httpAddr != "" {
		fmt.Fprintf(w, "# count the reads and writes on each server\ncurl -s http://%s/metrics | grep -E '^lsnproxy_(reads|writes)'\n\n", httpAddr)
	}
	if d.stopAgents != nil {
		fmt.Fprint(w, "# kill the leader and keep writing; the server's agent starts it again\n",
			"kill -9 $(head -1 ", leader.DataDir(), "/postmaster.pid)\n",
			psql, `-c "INSERT INTO notes VALUES ('still there')" -c "SELECT count(*) FROM notes"`, "\n")
		if httpAddr != "" {
			fmt.Fprintf(w, "%[1]s status --http %[2]s\n%[1]s switchover --http %[2]s\n", os.Args[0], httpAddr)
		}
		fmt.Fprintln(w)
	}
	fmt.Fprintln(w, "Press Ctrl-C to stop the proxy and the servers.")
}

// proxyAddresses returns the client addresses of all proxies and the HTTP address of the first,
// which is "" if HTTP is disabled.
func (d *demo) proxyAddresses() (clients []string, httpAddr string) {
	if d.fleet != nil {
		for _, m := range d.fleet.Members {
			clients = append(clients, m.ClientAddr)
		}
		return clients, d.fleet.Members[0].HTTPAddr
	}
	if address := d.proxy.HTTPAddr(); address != nil {
		httpAddr = net.JoinHostPort(dialHostPort(address))
	}
	return []string{net.JoinHostPort(dialHostPort(d.proxy.ClientAddr()))}, httpAddr
}

// programPath returns the name of a PostgreSQL program if it is in PATH, and otherwise its full
// path.
func (d *demo) programPath(name string) string {
	if _, err := exec.LookPath(name); err == nil {
		return name
	}
	return d.cluster.Program(name)
}
