package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"os/signal"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/lsnproxy/lsnproxy/pgcluster"
)

// options are the flags that apply to every lab.
type options struct {
	Binary     string
	OldBinary  string
	PGBin      string
	Durability string
	Agents     bool
	Settings   []string
	WholeLimit time.Duration
	Keep       string
	Compare    bool
	Faults     int
	Seed       uint64
}

// job describes one lab and what to run in it.
type job struct {
	options
	Scene  string
	System system
	Round  int
	Dir    string // an empty directory, on which the lab mounts its file system
}

func (j job) name() string { return fmt.Sprintf("%s.%s.%d", j.Scene, j.System, j.Round) }

func main() {
	var err error
	switch os.Getenv(roleVariable) {
	case roleInit:
		err = runInit()
	case roleLab:
		err = runLab()
	default:
		err = runSuite()
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "partitions:", err)
		os.Exit(1)
	}
}

func runSuite() error {
	var o options
	flag.StringVar(&o.Binary, "lsnproxy", "bin/lsnproxy", "the `BINARY` to test")
	flag.StringVar(&o.OldBinary, "old", "", "the `BINARY` of the previous release; the upgrade scenes are skipped without it")
	flag.StringVar(&o.PGBin, "pg-bin", "", "the `DIR` with PostgreSQL's programs (default: search for it)")
	flag.StringVar(&o.Durability, "durability", "sync", "sync or async")
	flag.BoolVar(&o.Agents, "agents", true, "run an agent on each host")
	flag.Func("set", "pass `KEY=VALUE` to every proxy; may be repeated", func(s string) error {
		if !strings.Contains(s, "=") {
			return errors.New("expected KEY=VALUE")
		}
		o.Settings = append(o.Settings, s)
		return nil
	})
	flag.DurationVar(&o.WholeLimit, "limit", time.Minute, "count a human action if the cluster is not whole this long after a heal")
	flag.StringVar(&o.Keep, "keep", "", "keep each lab's logs and history in a subdirectory of `DIR`")
	flag.BoolVar(&o.Compare, "compare", false, "run the scenes that apply to both under lsnproxy and under Patroni with HAProxy")
	flag.IntVar(&o.Faults, "random", 0, "cause `N` random faults in one lab instead of running the scenes")
	flag.Uint64Var(&o.Seed, "seed", 0, "the seed of -random (default: a random one)")
	pattern := flag.String("run", "", "run only the scenes that match `REGEXP`")
	rounds := flag.Int("rounds", 1, "run everything `N` times")
	parallel := flag.Int("parallel", 2, "run `N` labs at once")
	list := flag.Bool("list", false, "list the scenes")
	verbose := flag.Bool("v", false, "print each step of a scene, also if it passes")
	flag.Parse()

	selected, err := regexp.Compile(*pattern)
	switch {
	case err != nil:
		return fmt.Errorf("-run: %w", err)
	case flag.NArg() > 0:
		return fmt.Errorf("unexpected argument %q; select scenes with -run", flag.Arg(0))
	case o.Durability != "sync" && o.Durability != "async":
		return errors.New("-durability must be sync or async")
	case *rounds < 1 || *parallel < 1 || o.Faults < 0 || o.WholeLimit <= 0:
		return errors.New("-rounds, -parallel, -limit and -random must be positive")
	case o.Compare && o.Faults > 0:
		return errors.New("-compare and -random cannot be combined")
	case *list:
		for _, s := range scenes {
			fmt.Printf("%-38s %s\n", s.name, s.about)
		}
		return nil
	case os.Geteuid() != 0:
		return errors.New("creating network namespaces needs root")
	}
	if err := o.resolvePaths(); err != nil {
		return err
	}
	if o.Seed == 0 {
		o.Seed = 1 + rand.Uint64N(1e6)
	}
	jobs, skipped := planJobs(o, selected, *rounds)
	for _, s := range skipped {
		fmt.Fprintln(os.Stderr, "skipped", s)
	}
	if len(jobs) == 0 {
		return errors.New("no scene to run; see -list")
	}

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM, syscall.SIGHUP)
	defer stop()
	results := runJobs(ctx, jobs, *parallel, *verbose || o.Faults > 0)
	switch {
	case ctx.Err() != nil:
		return errors.New("interrupted")
	case o.Faults > 0:
		writeRandomTable(os.Stdout, results)
	case o.Compare:
		writeComparison(os.Stdout, results)
	default:
		writeSceneTable(os.Stdout, results)
	}
	if slices.ContainsFunc(results, result.failsSuite) {
		return errors.New("failed")
	}
	return nil
}

// resolvePaths makes the paths absolute and checks that the programs exist.
func (o *options) resolvePaths() (err error) {
	if o.PGBin, err = pgcluster.FindBinaries(o.PGBin); err != nil {
		return err
	}
	for _, path := range []*string{&o.Binary, &o.OldBinary, &o.PGBin, &o.Keep} {
		if *path == "" {
			continue
		}
		if *path, err = filepath.Abs(*path); err != nil {
			return err
		}
		if _, err := os.Stat(*path); err != nil && path != &o.Keep {
			return err
		}
	}
	return nil
}

// planJobs lists the labs to run, and the selected scenes that cannot run with these options. The
// two labs of a comparison are adjacent, so that they run under the same load.
func planJobs(o options, selected *regexp.Regexp, rounds int) (jobs []job, skipped []string) {
	for round := 1; round <= rounds; round++ {
		if o.Faults > 0 {
			jobs = append(jobs, job{options: o, Scene: randomScene.name, System: systemLsnproxy, Round: round})
			o.Seed++
			continue
		}
		for _, s := range scenes {
			if !selected.MatchString(s.name) || o.Compare && !s.comparable {
				continue
			}
			if why := s.skipReason(o); why != "" {
				if round == 1 {
					skipped = append(skipped, s.name+": "+why)
				}
				continue
			}
			j := job{options: o, Scene: s.name, System: systemLsnproxy, Round: round}
			if s.observe {
				j.System = systemObserve
			}
			jobs = append(jobs, j)
			if o.Compare {
				j.System = systemPatroni
				jobs = append(jobs, j)
			}
		}
	}
	return jobs, skipped
}

// runJobs runs the jobs in order, several at once. It prints the steps of a lab to standard error:
// immediately if live is true, and otherwise after the lab has failed.
func runJobs(ctx context.Context, jobs []job, parallel int, live bool) []result {
	results := make([]result, len(jobs))
	slots := make(chan struct{}, parallel)
	var running sync.WaitGroup
	for i, j := range jobs {
		slots <- struct{}{}
		if ctx.Err() != nil {
			break
		}
		running.Go(func() {
			defer func() { <-slots }()
			var steps strings.Builder
			out, prefix := io.Writer(&steps), "    "
			if live {
				out, prefix = os.Stderr, ""
				if len(jobs) > 1 && parallel > 1 {
					prefix = j.name() + " "
				}
			}
			r := runInSandbox(ctx, j, func(line string) { fmt.Fprintln(out, prefix+line) })
			results[i] = r
			if !r.failsSuite() {
				steps.Reset()
			}
			if ctx.Err() == nil {
				fmt.Fprintf(os.Stderr, "%s (%.0f s): %s\n%s", j.name(), r.Elapsed.Seconds(), r.verdict(), &steps)
			}
		})
	}
	running.Wait()
	return results
}
