package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"os/signal"
	"syscall"
	"time"

	"github.com/spf13/cobra"
)

// Pause is a pause of the proxies that stand before the servers. Each lasts as long as its
// request, so that all go on whatever becomes of this process.
type Pause struct {
	Addresses []string // of their HTTP ports; none: the usual one
	Credentials
	DefaultHost string // host of the default address; empty means loopback
}

// Begin returns when nothing runs any more on any proxy. broken is closed if a pause ends before
// ctx.
func (p *Pause) Begin(ctx context.Context) (broken <-chan struct{}, err error) {
	if len(p.Addresses) == 0 {
		p.Addresses = []string{""}
	}
	type paused struct {
		answer io.ReadCloser
		err    error
	}
	all := make(chan paused, len(p.Addresses))
	for _, address := range p.Addresses {
		r := Client{Address: address, DefaultHost: p.DefaultHost, Credentials: p.Credentials}
		go func() { // ends with ctx at the latest; waited for here
			answer, err := r.ask(ctx, http.MethodPost, "/pause")
			all <- paused{answer, err}
		}()
	}
	over := make(chan struct{}, len(p.Addresses))
	for range p.Addresses {
		one := <-all
		if one.err != nil {
			err = errors.Join(err, one.err)
			continue
		}
		go func() { // ends with ctx
			_, _ = io.Copy(io.Discard, one.answer)
			_ = one.answer.Close()
			over <- struct{}{}
		}()
	}
	return over, err
}

// runDuringPause runs a command in the pause, which ends whatever comes of the command.
func runDuringPause(p *Pause, wait time.Duration, command []string, signals <-chan os.Signal, say io.Writer) error {
	began := time.Now()
	ctx, end := context.WithCancel(context.Background())
	defer end()
	var broken <-chan struct{}
	still := make(chan error, 1)
	go func() { // waited for here
		var err error
		broken, err = p.Begin(ctx)
		still <- err
	}()
	select {
	case err := <-still:
		if err != nil {
			return err
		}
	case s := <-signals:
		end()
		<-still
		return ExitStatus(128 + int(s.(syscall.Signal)))
	case <-time.After(wait):
		end()
		<-still
		return fmt.Errorf("not all transactions were over after %v, so clients go on; the proxy's log names who was waited for", wait)
	}
	err := RunChild(exec.Command(command[0], command[1:]...), signals)
	select {
	case <-broken:
		fmt.Fprintln(say, "lsnproxy: a proxy has ended the pause before the command was over")
	default:
		fmt.Fprintf(say, "lsnproxy: clients go on after %v\n", time.Since(began).Round(time.Millisecond))
	}
	return err
}

func pauseCommand() *cobra.Command {
	p := Pause{DefaultHost: defaultHost}
	var wait time.Duration
	cmd := &cobra.Command{
		Use:   "pause [--wait TIME] [--http HOST:PORT ...] -- COMMAND [ARG ...]",
		Short: "Hold all clients while a command restarts servers or has another lead",
		Long: `Hold all clients while COMMAND restarts servers or has another one lead. They see a pause, and
no error:

  lsnproxy pause -- pg_ctl restart -D /var/lib/postgresql/data
  lsnproxy pause -- patronictl switchover --force

Running transactions come to their end first. Clients go on when COMMAND ends, whatever comes of
it, and also if this process is killed. It exits with the status of COMMAND.

Name all proxies that stand before the servers, each with --http. Where proxies change the
leader themselves (failover.mode: promote), say "lsnproxy maintenance on" first.`,
		Args: func(cmd *cobra.Command, args []string) error {
			if cmd.ArgsLenAtDash() != 0 || len(args) == 0 {
				return errors.New("put the command to run in the pause behind --")
			}
			return nil
		},
		RunE: func(cmd *cobra.Command, command []string) error {
			signals := make(chan os.Signal, 2)
			signal.Notify(signals, os.Interrupt, syscall.SIGTERM, syscall.SIGHUP)
			return runDuringPause(&p, wait, command, signals, cmd.ErrOrStderr())
		},
	}
	cmd.Flags().DurationVar(&wait, "wait", time.Minute, "give up, and let clients go on, if transactions are not over after `TIME`")
	cmd.Flags().StringArrayVar(&p.Addresses, "http", nil, "pause the proxy whose HTTP port is `HOST:PORT`; repeat it for each "+
		"(default $LSNPROXY_HTTP, else "+DefaultsFor(defaultHost).HTTP+")")
	addCredentialFlags(cmd, &p.Credentials)
	return cmd
}
