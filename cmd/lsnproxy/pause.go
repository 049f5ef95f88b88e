package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"github.com/lsnproxy/lsnproxy/internal/adminclient"
	"github.com/lsnproxy/lsnproxy/internal/child"
	"github.com/lsnproxy/lsnproxy/internal/config"
)

// runDuringPause pauses the proxies, runs the command, and resumes the proxies whether or not the
// command succeeds.
func runDuringPause(p *adminclient.Pause, wait time.Duration, command []string, signals <-chan os.Signal, messages io.Writer) error {
	began := time.Now()
	ctx, resume := context.WithCancel(context.Background())
	defer resume()
	var broken <-chan struct{}
	paused := make(chan error, 1)
	go func() { // every branch of the select below waits for this goroutine
		var err error
		broken, err = p.Begin(ctx)
		paused <- err
	}()
	select {
	case err := <-paused:
		if err != nil {
			return err
		}
	case s := <-signals:
		resume()
		<-paused
		return child.ExitStatus(128 + int(s.(syscall.Signal)))
	case <-time.After(wait):
		resume()
		<-paused
		return fmt.Errorf("transactions or pinned sessions were still open after %v, so clients were resumed; the proxy's log lists the sessions that blocked the pause", wait)
	}
	err := child.Run(exec.Command(command[0], command[1:]...), signals)
	select {
	case <-broken:
		fmt.Fprintln(messages, "lsnproxy: a proxy ended the pause before the command finished")
	default:
		fmt.Fprintf(messages, "lsnproxy: clients resumed after %v\n", time.Since(began).Round(time.Millisecond))
	}
	return err
}

func newPauseCommand() *cobra.Command {
	p := adminclient.Pause{DefaultHost: defaultHost}
	var wait time.Duration
	cmd := &cobra.Command{
		Use:   "pause [--writes] [--wait TIME] [--http HOST:PORT ...] -- COMMAND [ARG ...]",
		Short: "Pause clients or only writes while a command restarts or switches servers",
		Long: `Pause all clients while COMMAND restarts servers or performs a switchover.
Clients see a delay instead of an error:

  lsnproxy pause -- pg_ctl restart -D /var/lib/postgresql/data
  lsnproxy pause --writes -- patronictl switchover --force

Running transactions finish before COMMAND starts. Clients resume when COMMAND
exits, even if it fails, and also if this process is killed. The exit status is
that of COMMAND.

With --writes, reads continue, and the pause applies to all proxies of a cluster.
Without a COMMAND, it lasts until "lsnproxy resume --writes".

Pass --http once for every proxy in front of the servers, or with --writes once
per cluster. If the proxies perform failover themselves (failover.mode: promote),
run "lsnproxy maintenance on" first.`,
		Args: func(cmd *cobra.Command, args []string) error {
			if lasting := p.Writes && cmd.ArgsLenAtDash() < 0 && len(args) == 0; !lasting && (cmd.ArgsLenAtDash() != 0 || len(args) == 0) {
				return errors.New("put the command to run during the pause after --")
			}
			return nil
		},
		RunE: func(cmd *cobra.Command, command []string) error {
			if len(command) == 0 {
				return p.PauseWritesUntilResumed(cmd.OutOrStdout(), wait)
			}
			p.Report = cmd.ErrOrStderr()
			signals := make(chan os.Signal, 2)
			signal.Notify(signals, os.Interrupt, syscall.SIGTERM, syscall.SIGHUP)
			return runDuringPause(&p, wait, command, signals, cmd.ErrOrStderr())
		},
	}
	cmd.Flags().BoolVar(&p.Writes, "writes", false, "pause only writes, on all proxies of the cluster")
	cmd.Flags().DurationVar(&wait, "wait", time.Minute, "give up and resume clients if transactions are still running after `TIME`")
	cmd.Flags().StringArrayVar(&p.Addresses, "http", nil, "pause the proxy whose HTTP port is `HOST:PORT`; repeat for each proxy "+
		"(default $LSNPROXY_HTTP, else "+config.DefaultsFor(defaultHost).HTTP+")")
	addCredentialFlags(cmd, &p.Credentials)
	return cmd
}
