// Command apps runs real applications directly and through lsnproxy in its default
// configuration. It reports failed checks, the share of reads on followers and the
// leader's CPU time as Markdown. See docs/applications.md.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"
)

type options struct {
	proxy       string
	proxyArgs   []string
	pgBin       string
	dir         string
	apps        []application
	lags        []time.Duration
	proxies     []int
	users       int
	rounds      int
	top         int
	installOnly bool
	out         string
}

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	err := run(ctx, os.Args[1:])
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "apps:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context, args []string) error {
	o, err := parseOptions(args)
	if err != nil {
		return err
	}
	if _, err := os.Stat(o.proxy); err != nil && !o.installOnly {
		return fmt.Errorf("-lsnproxy: %w", err)
	}
	for _, app := range o.apps {
		if err := app.source.install(ctx, o.dir); err != nil {
			return fmt.Errorf("installing %s: %w", app.source.name, err)
		}
	}
	if o.installOnly {
		return nil
	}
	s, err := startSuite(ctx, o)
	if err != nil {
		return err
	}
	defer s.stop()
	r := report{options: o, versions: s.versions}
	var errs []error
	for _, app := range o.apps {
		result, err := s.runApplication(ctx, app)
		if ctx.Err() != nil {
			return ctx.Err()
		}
		if err != nil {
			errs = append(errs, fmt.Errorf("%s: %w", app.name, err))
			continue
		}
		r.results = append(r.results, result)
	}
	tables := r.markdown()
	fmt.Print(tables)
	// An incomplete table must not replace a complete one.
	if o.out != "" && len(errs) == 0 {
		errs = append(errs, replaceResults(o.out, tables))
	}
	if n := r.countFailures(); n > 0 {
		errs = append(errs, fmt.Errorf("%d checks failed; the logs are in %s", n, s.logDir))
	}
	return errors.Join(errs...)
}

func parseOptions(args []string) (options, error) {
	var o options
	var names []string
	for _, app := range applications {
		names = append(names, app.name)
	}
	flags := flag.NewFlagSet("apps", flag.ExitOnError)
	flags.StringVar(&o.proxy, "lsnproxy", "bin/lsnproxy", "`path` of lsnproxy")
	proxyArgs := flags.String("lsnproxy-args", "", "further arguments of lsnproxy serve, separated by spaces")
	flags.StringVar(&o.pgBin, "pgbin", "", "`directory` of PostgreSQL's programs (default: on PATH, or the newest installed)")
	// The underscore in the name makes the go command ignore the packages installed there.
	flags.StringVar(&o.dir, "dir", "bin/_apps", "`directory` for the installed applications and the logs")
	apps := flags.String("apps", strings.Join(names, ","), "applications to run")
	lags := flags.String("lag", "20ms,200ms", "apply delays of the followers")
	proxies := flags.String("proxies", "1,3", "numbers of proxies")
	flags.IntVar(&o.users, "users", 3, "concurrent users")
	flags.IntVar(&o.rounds, "rounds", 6, "how often each user repeats the scenario; more for the fast applications")
	flags.IntVar(&o.top, "top", 5, "how many of the reads that ran on the leader to list for each run")
	flags.BoolVar(&o.installOnly, "install", false, "only install the applications")
	flags.StringVar(&o.out, "out", "", "replace the section Results of this Markdown `file`")
	flags.Parse(args) // exits on error
	if flags.NArg() > 0 {
		return o, fmt.Errorf("unknown argument %q", flags.Arg(0))
	}
	if o.users < 1 || o.rounds < 1 || o.top < 0 {
		return o, errors.New("-users and -rounds must be at least 1, and -top at least 0")
	}
	o.proxyArgs = strings.Fields(*proxyArgs)
	for name := range strings.SplitSeq(*apps, ",") {
		i := slices.Index(names, name)
		if i < 0 {
			return o, fmt.Errorf("-apps: %q is not one of %s", name, strings.Join(names, ", "))
		}
		o.apps = append(o.apps, applications[i])
	}
	for text := range strings.SplitSeq(*lags, ",") {
		lag, err := time.ParseDuration(text)
		if err != nil || lag < 0 {
			return o, fmt.Errorf("-lag: %q is not a duration such as 20ms", text)
		}
		o.lags = append(o.lags, lag)
	}
	for text := range strings.SplitSeq(*proxies, ",") {
		n, err := strconv.Atoi(text)
		if err != nil || n < 1 {
			return o, fmt.Errorf("-proxies: %q is not a number of proxies", text)
		}
		o.proxies = append(o.proxies, n)
	}
	var err error
	o.dir, err = filepath.Abs(o.dir)
	return o, err
}
