package main

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/lsnproxy/lsnproxy/bench/internal/process"
	"github.com/lsnproxy/lsnproxy/bench/internal/proxy"
	"github.com/lsnproxy/lsnproxy/internal/ports"
	"github.com/lsnproxy/lsnproxy/pgcluster"
)

// suite holds the cluster, the proxies and the load balancer that the applications run against.
type suite struct {
	options
	cluster *pgcluster.Cluster
	// balancer is the application's database address. It forwards connections to the leader, or to
	// the proxies round-robin, so the application can keep running when the suite switches between
	// these.
	balancer *pgcluster.Link
	group    proxy.Group

	logDir   string
	versions string
	migrated map[string]bool // whether the schema has been migrated, by the name of the application's source
	runs     int             // runs so far; makes the names in scenarios unique
}

// setting is how an application reaches the database. The zero value is a direct connection.
type setting struct {
	proxies int
	lag     time.Duration
}

func (s setting) String() string {
	switch s.proxies {
	case 0:
		return "direct"
	case 1:
		return fmt.Sprintf("1 proxy, %g ms", s.lag.Seconds()*1000)
	default:
		return fmt.Sprintf("%d proxies, %g ms", s.proxies, s.lag.Seconds()*1000)
	}
}

// proxySettings returns the configurations to measure that use proxies.
func (o options) proxySettings() []setting {
	var all []setting
	for _, proxies := range o.proxies {
		for _, lag := range o.lags {
			all = append(all, setting{proxies, lag})
		}
	}
	return all
}

func startSuite(ctx context.Context, o options) (_ *suite, err error) {
	s := &suite{options: o, logDir: filepath.Join(o.dir, "logs"), migrated: make(map[string]bool)}
	if err := os.MkdirAll(s.logDir, 0o755); err != nil {
		return nil, err
	}
	s.cluster, err = pgcluster.Start(ctx, pgcluster.Options{PGBin: o.pgBin, Followers: 2, Settings: map[string]string{
		"log_line_prefix": logLinePrefix, "log_parameter_max_length": "0", "lc_messages": "C",
	}})
	if err != nil {
		return nil, err
	}
	defer func() {
		if err != nil {
			s.stop()
		}
	}()
	if s.balancer, err = pgcluster.NewLink(s.cluster.Leader().ServerAddr()); err != nil {
		return nil, err
	}
	if err := s.execute(ctx, "CREATE ROLE "+role+" LOGIN; ALTER ROLE "+role+" SET log_statement = 'all'"); err != nil {
		return nil, err
	}
	for _, cmd := range []*exec.Cmd{exec.Command(o.proxy, "version"), exec.Command(s.cluster.Program("postgres"), "--version")} {
		output, err := cmd.Output()
		if err != nil {
			return nil, fmt.Errorf("%v: %w", cmd, err)
		}
		first, _, _ := strings.Cut(string(output), "\n")
		s.versions += first + "; "
	}
	s.versions += fmt.Sprint(runtime.NumCPU(), " cores")
	return s, nil
}

func (s *suite) stop() {
	s.group.Stop()
	if s.balancer != nil {
		s.balancer.Close()
	}
	s.cluster.Stop()
}

// execute runs sql on the leader as the superuser.
func (s *suite) execute(ctx context.Context, sql string) error {
	conn, err := pgx.Connect(ctx, s.cluster.Leader().URL("postgres"))
	if err != nil {
		return err
	}
	defer conn.Close(ctx)
	_, err = conn.Exec(ctx, sql)
	return err
}

// applySetting replaces the proxies if their number changes, and sets the lag. No proxy
// runs while the connection is direct.
func (s *suite) applySetting(ctx context.Context, to setting, logDir string) error {
	for _, follower := range s.cluster.Followers() {
		if err := follower.SetApplyDelay(ctx, to.lag); err != nil {
			return err
		}
	}
	if err := s.cluster.WaitStreaming(ctx); err != nil || to.proxies == len(s.group) {
		return err
	}
	s.balancer.Lead(s.cluster.Leader().ServerAddr())
	s.balancer.Reset()
	s.group.Stop()
	var err error
	if s.group, err = proxy.StartGroup(ctx, s.cluster, to.proxies, logDir, s.proxy, s.proxyArgs...); err != nil {
		return err
	}
	if addresses := s.group.Addresses(); len(addresses) > 0 {
		s.balancer.Balance(addresses[0], addresses[1:]...)
		s.balancer.Reset()
	}
	return nil
}

// applicationResult holds the runs of one application.
type applicationResult struct {
	title   string
	direct  []*result // the runs without a proxy, one first and one last, because the tables grow in between
	proxied []*result // in the order of options.settings
}

// runApplication starts an application once and measures it with a direct connection and with every
// proxy configuration.
func (s *suite) runApplication(ctx context.Context, app application) (applicationResult, error) {
	all := applicationResult{title: app.title}
	logDir := filepath.Join(s.logDir, app.name)
	if err := os.MkdirAll(logDir, 0o755); err != nil {
		return all, err
	}
	_, dbPort, _ := net.SplitHostPort(s.balancer.Addr()) // a listener's address is always valid
	in := instance{dir: filepath.Join(s.dir, app.source.name), port: strconv.Itoa(ports.Next()), dbPort: dbPort, database: "app"}
	fmt.Fprintf(os.Stderr, "%s: migrating and starting\n", app.name)
	// Migrations run through the proxies too.
	startup := setting{slices.Max(s.proxies), s.lags[0]}
	if err := s.createDatabase(ctx, app, in, startup, logDir); err != nil {
		return all, err
	}
	if err := s.applySetting(ctx, startup, logDir); err != nil {
		return all, err
	}
	server, err := process.Start(app.command(in), nil, filepath.Join(logDir, "application.log"))
	if err != nil {
		return all, err
	}
	defer server.Stop()
	b := browser{ctx: ctx, site: &url.URL{Scheme: "http", Host: "127.0.0.1:" + in.port}, headers: app.headers, checks: &checks{}}
	if err := awaitApplication(b.withoutCookies(), app.probe, server); err != nil {
		return all, err
	}
	if app.setUp != nil {
		if app.setUp(b.withoutCookies()); b.checks.countFailures() > 0 {
			return all, fmt.Errorf("setting up: %v", b.checks.failures)
		}
	}
	for _, next := range slices.Concat([]setting{{}}, s.proxySettings(), []setting{{}}) {
		if err := s.applySetting(ctx, next, logDir); err != nil {
			return all, err
		}
		if err := awaitApplication(b.withoutCookies(), app.probe, server); err != nil {
			return all, fmt.Errorf("%v: %w", next, err)
		}
		r, err := s.measure(ctx, app, b, next, logDir)
		if err != nil {
			return all, fmt.Errorf("%v: %w", next, err)
		}
		fmt.Fprintf(os.Stderr, "%s, %s", app.name, r.describe(s.top))
		if next.proxies == 0 {
			all.direct = append(all.direct, r)
		} else {
			all.proxied = append(all.proxied, r)
		}
		if err := checkReadCount(r, all.direct[0]); err != nil {
			return all, fmt.Errorf("%v: %w; the logs are in %s", next, err, logDir)
		}
	}
	return all, nil
}

// checkReadCount detects miscounted statements, which would distort the share of reads on
// followers. A run without failures makes the same requests as the first run, so it must have about
// as many reads. The number varies a little with the applications' caches and growing tables.
func checkReadCount(r, first *result) error {
	got, want := r.reads.total(), first.reads.total()
	if r.checks.countFailures()+first.checks.countFailures() == 0 && (got == 0 || 4*got < 3*want || 3*got > 4*want) {
		return fmt.Errorf("the servers' logs show %d reads, and %d in the first direct run", got, want)
	}
	return nil
}

// createDatabase replaces the instance's database. If the application has a migration,
// the database is a copy of a template that is migrated once.
func (s *suite) createDatabase(ctx context.Context, app application, in instance, migration setting, logDir string) error {
	create := func(name, template string) error {
		// Stop the proxies, so that neither database has open connections.
		if err := s.applySetting(ctx, setting{}, logDir); err != nil {
			return err
		}
		if err := s.execute(ctx, "DROP DATABASE IF EXISTS "+name+" WITH (FORCE)"); err != nil {
			return err
		}
		return s.execute(ctx, fmt.Sprintf("CREATE DATABASE %s OWNER %s TEMPLATE %s ENCODING 'UTF8' LOCALE 'C'", name, role, template))
	}
	if app.migrate == nil {
		return create(in.database, "template0")
	}
	template := in
	template.database = app.source.name + "_template"
	if !s.migrated[app.source.name] {
		if err := create(template.database, "template0"); err != nil {
			return err
		}
		if err := s.applySetting(ctx, migration, logDir); err != nil {
			return err
		}
		if err := app.migrate(ctx, template); err != nil {
			return fmt.Errorf("migration: %w", err)
		}
		s.migrated[app.source.name] = true
	}
	return create(in.database, template.database)
}

// awaitApplication waits until the application has started, and has replaced any connections that
// were closed by switching to another proxy configuration.
func awaitApplication(b *browser, probe string, server *process.Process) error {
	// HikariCP checks a connection only if it has been idle for half a second.
	time.Sleep(600 * time.Millisecond)
	const inARow = 12
	deadline := time.Now().Add(5 * time.Minute)
	for successes := 0; successes < inARow; {
		r := b.get(probe)
		switch {
		case r.status == http.StatusOK:
			successes++
		case !server.Running() || b.ctx.Err() != nil || time.Now().After(deadline):
			return fmt.Errorf("the application is not ready: %v; its log ends with:\n%s", r, server.LogTail())
		default:
			successes = 0
			time.Sleep(200 * time.Millisecond)
		}
	}
	return nil
}

// result is one run of an application with one proxy configuration, or with a direct connection.
type result struct {
	setting   setting
	level     string // consistency level that the proxies report
	checks    checks
	duration  time.Duration
	leaderCPU time.Duration
	reads     readCounts
	reasons   map[string]int // the proxies' reasons for reads on the leader
}

// measure runs one round to fill pools and caches, and then the measured rounds. Failed checks
// count in the warm-up round too.
func (s *suite) measure(ctx context.Context, app application, b browser, in setting, logDir string) (*result, error) {
	r := &result{setting: in}
	b.checks = &r.checks
	s.runUsers(app, &b, 1)
	var err error
	if r.level, err = s.group.AwaitMode(ctx); err != nil {
		return nil, err
	}
	before, err := s.readCounters(ctx)
	if err != nil {
		return nil, err
	}
	begin := time.Now()
	s.runUsers(app, &b, s.rounds*app.repeat)
	r.duration = time.Since(begin)
	after, err := s.readCounters(ctx)
	if err != nil {
		return nil, err
	}
	r.leaderCPU, r.reasons = after.leaderCPU-before.leaderCPU, after.reasons
	for reason, n := range before.reasons {
		r.reasons[reason] -= n
	}
	for i, node := range s.cluster.Nodes() {
		text, err := readRange(node.LogFile(), before.logSizes[i], after.logSizes[i])
		if err != nil {
			return nil, err
		}
		name := fmt.Sprintf("%s-proxies-%d-lag-%v.log", node.Name(), in.proxies, in.lag)
		if err := os.WriteFile(filepath.Join(logDir, name), text, 0o644); err != nil {
			return nil, err
		}
		if statements := parseServerLog(string(text)); i == 0 { // the first node is the leader
			r.reads.addLeader(statements, in.lag)
		} else {
			r.reads.addFollower(statements)
		}
	}
	return r, ctx.Err()
}

// runUsers runs the scenario for all users at once, without pauses.
func (s *suite) runUsers(app application, b *browser, rounds int) {
	s.runs++
	var users sync.WaitGroup
	for user := range s.users {
		users.Go(func() {
			for round := range rounds {
				app.scenario(b.withoutCookies(), user, fmt.Sprintf("%d-%d-%d", s.runs, user, round))
			}
		})
	}
	users.Wait()
}

// counters are read before and after a run.
type counters struct {
	leaderCPU time.Duration
	logSizes  []int64 // by node
	reasons   map[string]int
}

func (s *suite) readCounters(ctx context.Context) (counters, error) {
	c := counters{reasons: make(map[string]int)}
	var err error
	// Cluster.Leader would query the servers, which takes CPU time.
	if c.leaderCPU, err = process.ServerCPU(s.cluster.Nodes()[0].DataDir()); err != nil {
		return c, err
	}
	for _, node := range s.cluster.Nodes() {
		info, err := os.Stat(node.LogFile())
		if err != nil {
			return c, err
		}
		c.logSizes = append(c.logSizes, info.Size())
	}
	for _, p := range s.group {
		samples, err := p.ReadMetric(ctx, "lsnproxy_reads_total")
		if err != nil {
			return c, err
		}
		for _, sample := range samples {
			if sample.Labels["role"] == "leader" {
				c.reasons[sample.Labels["reason"]] += int(sample.Value)
			}
		}
	}
	return c, nil
}

func readRange(path string, from, to int64) ([]byte, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	text := make([]byte, to-from)
	_, err = f.ReadAt(text, from)
	return text, err
}
