package proxy

import (
	"log/slog"
	"slices"
	"strings"

	"github.com/coreos/go-systemd/v22/daemon"
)

// notifySystemd tells the service manager how the proxy is doing: daemon.SdNotifyReady and the like, or
// any other assignment that sd_notify(3) knows. Nothing happens if nobody wants to hear it.
func notifySystemd(log *slog.Logger, states ...string) {
	text := strings.Join(states, "\n")
	if slices.Contains(states, daemon.SdNotifyReloading) { // systemd tells by the time whether it is the reload that it has asked for
		text += "\n" + daemon.SdNotifyMonotonicUsec()
	}
	if _, err := daemon.SdNotify(false, text); err != nil {
		log.Warn("the service manager cannot be told how the proxy is doing", "states", states, "error", err)
	}
}
