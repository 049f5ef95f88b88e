package main

import (
	"context"
	"os"
	"os/signal"
	"syscall"
)

// notifyOnExitSignal returns a context that ends at a signal that would end the process, so that the
// command can clean up first. Under nohup, SIGHUP stays ignored.
func notifyOnExitSignal(parent context.Context) (context.Context, context.CancelFunc) {
	surviveBrokenPipe()
	signals := []os.Signal{os.Interrupt, syscall.SIGTERM}
	if !signal.Ignored(syscall.SIGHUP) {
		signals = append(signals, syscall.SIGHUP)
	}
	return signal.NotifyContext(parent, signals...)
}

// surviveBrokenPipe keeps the process running when the reader of its log has ended. With signal.Ignore,
// the programs that it starts would ignore SIGPIPE too.
func surviveBrokenPipe() { signal.Notify(make(chan os.Signal, 1), syscall.SIGPIPE) }
