package bench

import (
	"context"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/lsnproxy/lsnproxy/bench/internal/proxy"
	"github.com/lsnproxy/lsnproxy/pgcluster"
)

// WebWorkload is the name of the workload that Web runs.
const WebWorkload = "web"

// DefaultLevel stands for sessions that do not set lsnproxy.consistency.
const DefaultLevel = "default"

// ReadOnlyLevel stands for level eventual with BEGIN READ ONLY around requests that only read. It
// is measured only when the application wraps requests in transactions (the style "begin"). Inside
// a plain BEGIN the proxy checks the freshness of every read at any level, so level eventual alone
// does not show the cost of that check.
const ReadOnlyLevel = "eventual-read-only"

// WebStyles lists how the application can send its statements: in autocommit mode, or with each
// request wrapped in BEGIN and COMMIT.
var WebStyles = []string{"autocommit", "begin"}

// Web compares consistency levels under the load of a web application: pages that read quiet (never
// written) tables, steady commits on one hot table, and posts that are read back immediately. The
// levels run one after another on the same proxies, which have the default configuration.
type Web struct {
	Options // Proxy, ProxyArgs, PGBin, Modes, Clients, Seconds, Warmup, Rounds, Followers and Progress are used

	Lags    []time.Duration // recovery_min_apply_delay of the followers
	Proxies []int           // numbers of proxies
	Styles  []string        // a subset of WebStyles
	Levels  []string        // DefaultLevel, ReadOnlyLevel or values of lsnproxy.consistency; ratios are to the first
}

// WebCell is one combination of the options.
type WebCell struct {
	Proxies int
	Lag     time.Duration
	Style   string
	Mode    string
	Clients int
}

// WebRun is one run of one consistency level with one combination of the options.
type WebRun struct {
	WebCell
	Round        int
	Level        string
	DefaultLevel string // the default consistency level that the proxies reported before the run

	Duration          time.Duration
	Pages, HotCommits int64
	Posts, StalePosts int64
	// reads of the tables that are never written, in total and on followers, as counted by the
	// servers
	PageReads, OnFollower int64
}

// WebReport is the result of Web.Run.
type WebReport struct {
	Environment Environment
	Web         Web
	Began       time.Time
	Runs        []WebRun
}

// Cells returns the cells to measure, in order.
func (w Web) Cells() []WebCell {
	var cells []WebCell
	for _, proxies := range w.Proxies {
		for _, lag := range w.Lags {
			for _, style := range w.Styles {
				for _, mode := range w.Modes {
					for _, clients := range w.Clients {
						cells = append(cells, WebCell{proxies, lag, style, mode, clients})
					}
				}
			}
		}
	}
	return cells
}

// LevelsOf returns the levels that are measured in a cell.
func (w Web) LevelsOf(cell WebCell) []string {
	return slices.DeleteFunc(slices.Clone(w.Levels), func(level string) bool { return level == ReadOnlyLevel && cell.Style != "begin" })
}

// Run starts a cluster and the proxies, and measures every cell. After an error the
// report, if not nil, has the runs that were completed.
func (w Web) Run(ctx context.Context) (*WebReport, error) {
	w.Systems = []string{"lsnproxy"}
	if err := w.findPrograms(); err != nil {
		return nil, err
	}
	c, err := startWebCluster(ctx, w.Options)
	if err != nil {
		return nil, err
	}
	defer c.Stop()
	logDir, err := os.MkdirTemp("", "lsnproxy-bench-")
	if err != nil {
		return nil, err
	}
	defer os.RemoveAll(logDir)
	report := &WebReport{Web: w, Began: time.Now()}
	if report.Environment, err = readEnvironment(ctx, w.Options, c); err != nil {
		return nil, err
	}
	var proxies proxy.Group
	defer func() { proxies.Stop() }()
	for _, cell := range w.Cells() {
		if len(proxies) != cell.Proxies {
			proxies.Stop()
			if proxies, err = proxy.StartGroup(ctx, c, cell.Proxies, logDir, w.Proxy, w.ProxyArgs...); err != nil {
				return report, err
			}
		}
		runs, err := w.measureScenario(ctx, c, proxies, cell)
		report.Runs = append(report.Runs, runs...)
		if err != nil {
			return report, fmt.Errorf("%v: %w", cell, err)
		}
	}
	return report, nil
}

// statsDatabase is a separate database for pg_stat_statements, so that the application's database
// needs no extension.
const statsDatabase = "stats"

func startWebCluster(ctx context.Context, o Options) (*pgcluster.Cluster, error) {
	c, err := pgcluster.Start(ctx, pgcluster.Options{
		PGBin: o.PGBin, Followers: max(o.Followers, 1),
		Settings: map[string]string{"shared_preload_libraries": "pg_stat_statements", "pg_stat_statements.track_utility": "off"},
	})
	if err != nil {
		return nil, err
	}
	for _, step := range []struct{ database, sql string }{
		{"postgres", "CREATE DATABASE " + statsDatabase},
		{statsDatabase, "CREATE EXTENSION pg_stat_statements"},
		{"postgres", webSchema},
		{"postgres", "VACUUM ANALYZE"},
	} {
		if err := execSQL(ctx, c.Leader().URL(step.database), step.sql); err != nil {
			c.Stop()
			return nil, err
		}
	}
	return c, nil
}

func execSQL(ctx context.Context, url, sql string) error {
	conn, err := pgx.Connect(ctx, url)
	if err != nil {
		return err
	}
	defer conn.Close(ctx)
	_, err = conn.Exec(ctx, sql)
	return err
}

func (w Web) measureScenario(ctx context.Context, c *pgcluster.Cluster, proxies proxy.Group, cell WebCell) ([]WebRun, error) {
	for _, follower := range c.Followers() {
		if err := follower.SetApplyDelay(ctx, cell.Lag); err != nil {
			return nil, err
		}
	}
	var runs []WebRun
	levels := w.LevelsOf(cell)
	for round := range w.Rounds {
		for i := range levels {
			run := WebRun{WebCell: cell, Round: round, Level: levels[(round+i)%len(levels)]}
			var err error
			if run.DefaultLevel, err = proxies.AwaitMode(ctx); err != nil {
				return runs, err
			}
			if round == 0 && w.Warmup > 0 {
				warmup := run
				if err := warmup.measure(ctx, c, proxies.Addresses(), time.Duration(w.Warmup)*time.Second); err != nil {
					return runs, fmt.Errorf("%s, warming up: %w", run.Level, err)
				}
			}
			if err := run.measure(ctx, c, proxies.Addresses(), time.Duration(w.Seconds)*time.Second); err != nil {
				return runs, fmt.Errorf("%s: %w", run.Level, err)
			}
			runs = append(runs, run)
			if w.Progress != nil {
				w.Progress(run.String())
			}
		}
	}
	return runs, nil
}

// measure runs the application against the addresses and fills in the results.
func (r *WebRun) measure(ctx context.Context, c *pgcluster.Cluster, addresses []string, duration time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, duration+time.Minute)
	defer cancel()
	if err := c.WaitStreaming(ctx); err != nil {
		return err
	}
	all, onFollower, err := countPageReads(ctx, c)
	if err != nil {
		return err
	}
	app, err := connectWebApp(ctx, addresses, r.WebCell, r.Level)
	if err != nil {
		return err
	}
	defer app.close(ctx)
	if err := app.run(ctx, duration, r); err != nil {
		return err
	}
	r.PageReads, r.OnFollower, err = countPageReads(ctx, c)
	r.PageReads, r.OnFollower = r.PageReads-all, r.OnFollower-onFollower
	if sent := r.Pages * readsPerPage; err == nil && r.PageReads < sent {
		return fmt.Errorf("the servers counted %d of the %d reads that were sent", r.PageReads, sent)
	}
	return err
}

// countPageReads returns how many reads of the never-written tables the servers have run, according
// to pg_stat_statements.
func countPageReads(ctx context.Context, c *pgcluster.Cluster) (all, onFollower int64, err error) {
	for _, n := range c.Nodes() {
		conn, err := pgx.Connect(ctx, n.URL(statsDatabase))
		if err != nil {
			return 0, 0, err
		}
		var calls int64
		var follower bool
		err = conn.QueryRow(ctx, `SELECT coalesce(sum(calls), 0), pg_is_in_recovery() FROM pg_stat_statements WHERE query ~ $1`,
			`^SELECT .* FROM quiet_`).Scan(&calls, &follower)
		conn.Close(ctx)
		if err != nil {
			return 0, 0, err
		}
		all += calls
		if follower {
			onFollower += calls
		}
	}
	return all, onFollower, nil
}

func (c WebCell) String() string {
	return fmt.Sprintf("proxies %d, lag %v, %s, %s protocol, %d clients", c.Proxies, c.Lag, c.Style, c.Mode, c.Clients)
}

func (r WebRun) String() string {
	return fmt.Sprintf("round %d, %v, %-8s %5.0f pages/s, %5.1f%% on followers, %d of %d posts stale",
		r.Round+1, r.WebCell, r.Level, r.perSecond(r.Pages), formatPercent(r.OnFollower, r.PageReads), r.StalePosts, r.Posts)
}

func (r WebRun) perSecond(n int64) float64 { return float64(n) / r.Duration.Seconds() }

func formatPercent(part, whole int64) float64 { return 100 * float64(part) / float64(max(whole, 1)) }

// StaleAtDefault returns how many posts were missing when read back at the default level.
func (r *WebReport) StaleAtDefault() (stale int64) {
	for _, run := range r.Runs {
		if run.Level == DefaultLevel {
			stale += run.StalePosts
		}
	}
	return stale
}

// webSeries holds the runs of one consistency level with one combination of the options.
type webSeries struct {
	total             WebRun
	pages, hotCommits map[int]float64 // per second, by round
}

func (r *WebReport) collectValues(cell WebCell, level string) webSeries {
	s := webSeries{pages: make(map[int]float64), hotCommits: make(map[int]float64)}
	for _, run := range r.Runs {
		if run.WebCell != cell || run.Level != level {
			continue
		}
		s.pages[run.Round], s.hotCommits[run.Round] = run.perSecond(run.Pages), run.perSecond(run.HotCommits)
		s.total.Posts += run.Posts
		s.total.StalePosts += run.StalePosts
		s.total.PageReads += run.PageReads
		s.total.OnFollower += run.OnFollower
	}
	return s
}

// Markdown returns the report as one table for each protocol mode and number of clients.
func (r *WebReport) Markdown() string {
	var b strings.Builder
	w := r.Web
	fmt.Fprintf(&b, "%v. %d s per run, %d interleaved rounds; a leader and %d followers.\n",
		r.Environment, w.Seconds, w.Rounds, max(w.Followers, 1))
	b.WriteString("Rates are medians (min to max); ratios are computed within a round. Stale reads and shares are totals over all rounds.\n")
	for _, mode := range w.Modes {
		for _, clients := range w.Clients {
			fmt.Fprintf(&b, "\n### web, %s protocol, %d clients\n\n", mode, clients)
			fmt.Fprintf(&b, "| proxies | lag, ms | style | level | stale reads of a post | quiet reads on followers | pages per second | to %s | to %s | hot commits per second |\n", w.Levels[0], ReadOnlyLevel)
			b.WriteString("|--:|--:|---|---|--:|--:|---|---|---|---|\n")
			for _, cell := range w.Cells() {
				if cell.Mode == mode && cell.Clients == clients {
					r.writeRows(&b, cell)
				}
			}
		}
	}
	var notes []string
	for _, run := range r.Runs {
		if note := fmt.Sprintf("- proxies %d: %s\n", run.Proxies, run.DefaultLevel); !slices.Contains(notes, note) {
			notes = append(notes, note)
		}
	}
	return b.String() + "\nThe default level, as the proxies reported it:\n\n" + strings.Join(notes, "")
}

func (r *WebReport) writeRows(b *strings.Builder, cell WebCell) {
	first, readOnly := r.collectValues(cell, r.Web.Levels[0]), r.collectValues(cell, ReadOnlyLevel)
	for _, level := range r.Web.LevelsOf(cell) {
		s := r.collectValues(cell, level)
		fmt.Fprintf(b, "| %d | %g | %s | %s | %d of %d | %.1f%% | %s | %s | %s | %s |\n", cell.Proxies, formatMillis(cell.Lag), cell.Style, level,
			s.total.StalePosts, s.total.Posts, formatPercent(s.total.OnFollower, s.total.PageReads),
			formatSpread("%.0f", extractValues(s.pages)), formatSpread("%.3f", ratiosByRound(s.pages, first.pages)),
			formatSpread("%.3f", ratiosByRound(s.pages, readOnly.pages)), formatSpread("%.0f", extractValues(s.hotCommits)))
	}
}

// Save writes the report as JSON into dir and returns the file's path.
func (r *WebReport) Save(dir string) (string, error) {
	return saveJSON(dir, r.Began, r)
}
