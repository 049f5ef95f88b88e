// Command compat tests real drivers and tools against lsnproxy and prints the results as Markdown.
// It runs inside lsnproxy demo, which passes the addresses in environment variables:
//
//	bin/lsnproxy demo -- bin/compat/compat
//
// Each client has a small test program in its own language, which prints one line per feature:
// "feature ok|FAIL|none detail". Two copies of the program run concurrently against each of three
// endpoints: the leader, the proxy, and a proxy with so few server connections that clients
// constantly share them. A feature passes if it succeeds in all six runs with the same detail.
//
// With -secure the demo must run with --secure. All connections then use TLS and password
// authentication, with channel binding where the client supports it.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"net/url"
	"os"
	"os/signal"
	"strings"
	"syscall"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := run(ctx, os.Args[1:]); err != nil {
		fmt.Fprintln(os.Stderr, "compat:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context, args []string) error {
	flags := flag.NewFlagSet("compat", flag.ExitOnError)
	proxy := flags.String("lsnproxy", "bin/lsnproxy", "`path` of lsnproxy")
	sourceDir := flags.String("folder", "compat", "source `directory` of the test programs")
	builtDir := flags.String("built", "bin/compat", "`directory` of the compiled test programs")
	only := flags.String("clients", "", "comma-separated clients to test (default all): "+strings.Join(clientNames(), ", "))
	out := flags.String("out", "", "write the tables to `file` too")
	secure := flags.Bool("secure", false, "with TLS and passwords; the demo needs --secure")
	flags.Parse(args) // exits on error
	chosen, err := selectClients(*only)
	if err != nil {
		return err
	}

	leader, err := url.Parse(os.Getenv("LSNPROXY_LEADER"))
	if err != nil || leader.Host == "" {
		return errors.New("LSNPROXY_LEADER is not set: run this inside lsnproxy demo")
	}
	if *secure != (os.Getenv("PGSSLMODE") == "verify-full") {
		return errors.New("-secure and the demo's --secure must be used together")
	}
	if *secure {
		if err := grantPrivileges(ctx, leader.String()); err != nil {
			return err
		}
	}
	plain := endpoint{name: "through the proxy", host: os.Getenv("PGHOST"), port: os.Getenv("PGPORT"), http: os.Getenv("LSNPROXY_HTTP")}
	if err := createReadTables(ctx, plain, chosen); err != nil {
		return err
	}
	servers := append([]string{leader.String()}, strings.Fields(os.Getenv("LSNPROXY_FOLLOWERS"))...)
	small, err := startProxy(ctx, *proxy, servers)
	if err != nil {
		return err
	}
	defer small.stop()
	endpoints := []endpoint{
		{name: "directly", host: leader.Hostname(), port: leader.Port()},
		plain,
		{name: fmt.Sprint("through the proxy with ", smallPool, " connections"), host: "127.0.0.1", port: small.port, http: small.http},
	}
	var results []result
	for _, c := range chosen {
		r := result{client: c}
		if r.version, err = c.prepare(ctx, *sourceDir, *builtDir); err != nil {
			if *only != "" { // a client selected with -clients must be installed
				return fmt.Errorf("%s is not available: %w", c.name, err)
			}
			fmt.Fprintf(os.Stderr, "%s is not available: %v\n", c.name, err)
		} else if err := r.testEndpoints(ctx, *sourceDir, *builtDir, endpoints); err != nil {
			return err
		}
		results = append(results, r)
	}

	var w io.Writer = os.Stdout
	if *out != "" {
		f, err := os.Create(*out)
		if err != nil {
			return err
		}
		defer f.Close()
		w = io.MultiWriter(w, f)
	}
	writeReport(w, results)
	if n := countFailures(results); n > 0 {
		return fmt.Errorf("%d features failed or differ from a direct connection", n)
	}
	return nil
}
