package proxy

import (
	"context"
	"time"

	"github.com/coreos/go-systemd/v22/daemon"
)

// startWatchdog tells systemd that the proxy lives, as often as WatchdogSec asks for, and only while
// its event loops turn: one that hangs has systemd start another proxy. The loops turn until all
// clients have left, so this goes on until stop.
func (p *Proxy) startWatchdog() (stop func()) {
	timeout, err := daemon.SdWatchdogEnabled(false)
	if err != nil {
		p.log.Warn("systemd's watchdog hears nothing", "error", err)
	}
	if timeout == 0 {
		return func() {}
	}
	ctx, cancel := context.WithCancel(context.Background())
	ended := make(chan struct{})
	go func() { // ends with ctx; stop waits for it
		defer close(ended)
		ticker := time.NewTicker(timeout / 3)
		defer ticker.Stop()
		for p.pingEventLoops(ctx) {
			notifySystemd(p.log, daemon.SdNotifyWatchdog)
			select {
			case <-ticker.C:
			case <-ctx.Done():
			}
		}
	}()
	return func() {
		cancel()
		<-ended
	}
}

// pingEventLoops waits until each event loop has done something that it is asked for now, or has ended.
// false: ctx was over before.
func (p *Proxy) pingEventLoops(ctx context.Context) bool {
	for _, loop := range p.engine.Loops() {
		ran := make(chan struct{})
		if !loop.Post(func() { close(ran) }) {
			continue
		}
		select {
		case <-ran:
		case <-ctx.Done():
			return false
		}
	}
	return ctx.Err() == nil
}
