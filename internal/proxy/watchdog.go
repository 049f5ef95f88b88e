package proxy

import (
	"context"
	"time"

	"github.com/coreos/go-systemd/v22/daemon"
)

// startWatchdog sends systemd's watchdog notifications, three per WatchdogSec, as long as all event
// loops respond. A hung loop therefore makes systemd restart the proxy. The loops run until the
// last client has left, so the notifications continue while the proxy shuts down. They end only
// when the returned function is called.
func (p *Proxy) startWatchdog() (stop func()) {
	timeout, err := daemon.SdWatchdogEnabled(false)
	if err != nil {
		p.log.Warn("could not read the systemd watchdog settings; not sending watchdog notifications", "error", err)
	}
	if timeout == 0 {
		return func() {}
	}
	ctx, cancel := context.WithCancel(context.Background())
	ended := make(chan struct{})
	go func() { // the returned stop function cancels ctx and waits for this goroutine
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

// pingEventLoops waits until each event loop that is still running has run a posted function. It
// returns false if ctx ends first.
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
