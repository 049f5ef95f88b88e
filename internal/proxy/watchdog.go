package proxy

import (
	"context"
	"time"

	"github.com/coreos/go-systemd/v22/daemon"
)

// feedWatchdog tells systemd that the proxy lives, as often as WatchdogSec asks for, and only while
// its event loops turn: one that hangs has systemd start another proxy. The loops turn until all
// clients have left, so this goes on until stop.
func (p *Proxy) feedWatchdog() (stop func()) {
	within, err := daemon.SdWatchdogEnabled(false)
	if err != nil {
		p.log.Warn("systemd's watchdog hears nothing", "error", err)
	}
	if within == 0 {
		return func() {}
	}
	ctx, cancel := context.WithCancel(context.Background())
	ended := make(chan struct{})
	go func() { // ends with ctx; stop waits for it
		defer close(ended)
		often := time.NewTicker(within / 3)
		defer often.Stop()
		for p.turns(ctx) {
			notify(p.log, daemon.SdNotifyWatchdog)
			select {
			case <-often.C:
			case <-ctx.Done():
			}
		}
	}()
	return func() {
		cancel()
		<-ended
	}
}

// turns waits until each event loop has done something that it is asked for now, or has ended.
// false: ctx was over before.
func (p *Proxy) turns(ctx context.Context) bool {
	for _, loop := range p.engine.Loops() {
		turned := make(chan struct{})
		if !loop.Post(func() { close(turned) }) {
			continue
		}
		select {
		case <-turned:
		case <-ctx.Done():
			return false
		}
	}
	return ctx.Err() == nil
}
