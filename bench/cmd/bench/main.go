// Command bench compares lsnproxy, other poolers and direct connections, and prints the results as
// Markdown. See package bench.
package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/lsnproxy/lsnproxy/bench"
)

func main() {
	if err := run(os.Args[1:]); err != nil {
		fmt.Fprintln(os.Stderr, "bench:", err)
		os.Exit(1)
	}
}

func run(args []string) error {
	o := bench.Options{Progress: func(line string) { fmt.Fprintln(os.Stderr, line) }}
	flags := flag.NewFlagSet("bench", flag.ExitOnError)
	flags.StringVar(&o.Proxy, "lsnproxy", "bin/lsnproxy", "`path` of lsnproxy")
	flags.StringVar(&o.Baseline, "baseline", "", "`path` of another build of lsnproxy to compare with")
	proxyArgs := flags.String("lsnproxy-args", "", "further arguments of lsnproxy serve, separated by spaces")
	flags.StringVar(&o.PgBouncer, "pgbouncer", "", "`path` of pgbouncer (default: on PATH or in /usr/sbin)")
	flags.StringVar(&o.PGBin, "pgbin", "", "`directory` of PostgreSQL's programs (default: the newest installed)")
	vary := flags.String("vary", "", "compare lsnproxy with itself: a session `setting` and its values, such as lsnproxy.consistency=eventual,session")
	flags.StringVar(&o.Pgpool, "pgpool", "", "`path` of pgpool (default: on PATH or in /usr/sbin)")
	flags.StringVar(&o.PgDog, "pgdog", "", "`path` of pgdog (default: on PATH)")
	flags.StringVar(&o.Odyssey, "odyssey", "", "`path` of odyssey (default: on PATH)")
	systems := flags.String("systems", "", "systems to compare: "+strings.Join(bench.Systems, ", ")+" (default: all installed systems except pgbouncers)")
	flags.BoolVar(&o.TLS, "tls", false, "use TLS between clients and proxies; skips direct connections")
	flags.BoolVar(&o.Sockets, "sockets", false, "connect to the proxies through Unix sockets")
	flags.BoolVar(&o.Password, "password", false, "authenticate to the proxies with SCRAM-SHA-256")
	flags.BoolVar(&o.Latencies, "latencies", false, "repeat the rounds at one fixed rate and report latency percentiles")
	check := flags.String("check", "", "compare with the ratios in this `file`, and fail if one got worse")
	keep := flags.String("keep", "", "write the ratios into this `file`")
	workloads := flags.String("workload", "select-only", "workloads to run: "+strings.Join(bench.Workloads, ", ")+
		"; or web by itself, which defaults to -modes extended -clients 16 -seconds 2 -rounds 9"+
		"; or slow-reads by itself, which measures only lsnproxy and takes one number for -clients")
	modes := flags.String("modes", "simple,prepared", "query protocols: "+strings.Join(bench.Modes, ", "))
	clients := flags.String("clients", "1,16,64", "numbers of connections")
	flags.IntVar(&o.Seconds, "seconds", 5, "duration of each run in seconds")
	flags.IntVar(&o.Warmup, "warmup", 1, "seconds of unmeasured load before each system's first run of a case; 0 disables it")
	flags.IntVar(&o.Rounds, "rounds", 3, "runs of each system for each workload, protocol and client count")
	flags.IntVar(&o.Scale, "scale", 10, "scale of pgbench's tables")
	flags.IntVar(&o.Followers, "followers", 2, "number of followers, at least 1")
	flags.IntVar(&o.Pool, "pool", 20, "server connections of PgBouncer in transaction pooling")
	out := flags.String("out", "bench/results", "`directory` for the raw runs")
	webFlags := addWebFlags(flags)
	flags.Parse(args) // exits on error
	if flags.NArg() > 0 {
		return fmt.Errorf("unknown argument %q", flags.Arg(0))
	}
	web := *workloads == bench.WebWorkload
	if err := adjustFlags(flags, web); err != nil {
		return err
	}
	o.ProxyArgs = strings.Fields(*proxyArgs)
	if o.Systems = strings.Split(*systems, ","); *systems == "" {
		o.Systems = o.Installed()
	}
	o.Workloads = strings.Split(*workloads, ",")
	o.Modes = strings.Split(*modes, ",")
	for text := range strings.SplitSeq(*clients, ",") {
		n, err := strconv.Atoi(text)
		if err != nil || n < 1 {
			return fmt.Errorf("-clients: %q is not a number of connections", text)
		}
		o.Clients = append(o.Clients, n)
	}
	if o.TLS {
		o.Systems = slices.DeleteFunc(o.Systems, func(s string) bool { return s == "direct" })
	}
	var err error
	if o.Vary, err = bench.ParseVary(*vary); err != nil {
		return fmt.Errorf("-vary: %w", err)
	}
	if o.Vary.Setting != "" && o.Baseline != "" {
		return errors.New("-vary and -baseline cannot be used together")
	}
	if o.Vary.Setting != "" {
		o.Systems = []string{"lsnproxy"}
	}
	if o.Seconds < 1 || o.Rounds < 1 {
		return errors.New("-seconds and -rounds must be at least 1")
	}
	if err := checkChoices(o.Modes, bench.Modes, "-modes"); err != nil {
		return err
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if web {
		return runWeb(ctx, o, webFlags, *out)
	}
	if *workloads == bench.SlowReadsWorkload {
		return runSlowReads(ctx, o)
	}
	if err := checkChoices(o.Workloads, bench.Workloads, "-workload"); err != nil {
		return err
	}
	if len(o.Cells()) == 0 {
		return fmt.Errorf("%s cannot run with the %s protocol", *workloads, *modes)
	}

	longest := len(o.Cells()) * max(2*len(o.Systems), len(o.Vary.Values)) * (o.Rounds*o.Seconds + o.Warmup)
	if o.Latencies {
		longest *= 2
	}
	fmt.Fprintf(os.Stderr, "pgbench will run for at most %v\n", time.Duration(longest)*time.Second)
	report, err := bench.Compare(ctx, o)
	if report != nil && len(report.Runs) > 0 {
		path, saveErr := report.Save(*out)
		if saveErr != nil {
			return saveErr
		}
		fmt.Fprintln(os.Stderr, "raw runs are in", path)
	}
	if err != nil {
		return err
	}
	fmt.Print(report.Markdown())
	return saveAndCheckRatios(report.Ratios(), *check, *keep)
}

func runSlowReads(ctx context.Context, o bench.Options) error {
	if len(o.Clients) != 1 {
		return errors.New("the slow-reads workload needs one number of clients, such as -clients 16")
	}
	report, err := bench.MeasureSlowReads(ctx, o)
	if err == nil {
		fmt.Print(report.Markdown())
	}
	return err
}

// saveAndCheckRatios writes the ratios to the file named by keep, and compares them with those in
// the file named by check. An empty file name skips that step. It fails if a ratio got worse.
func saveAndCheckRatios(r bench.Ratios, check, keep string) error {
	if keep != "" {
		if err := r.Write(keep); err != nil {
			return err
		}
	}
	if check == "" {
		return nil
	}
	earlier, err := bench.ReadRatios(check)
	if err != nil {
		return err
	}
	moved, worse := r.Moved(earlier)
	fmt.Print("\n", cmp.Or(moved, "no significant change from "+check+"\n"))
	if worse {
		return errors.New("some ratios got worse")
	}
	return nil
}

func checkChoices(words, choices []string, flag string) error {
	for _, w := range words {
		if !slices.Contains(choices, w) {
			return fmt.Errorf("%s: %q is not one of %s", flag, w, strings.Join(choices, ", "))
		}
	}
	return nil
}
