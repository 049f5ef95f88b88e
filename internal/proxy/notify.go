package proxy

import (
	"log/slog"
	"slices"
	"strings"

	"github.com/coreos/go-systemd/v22/daemon"
)

// notifySystemd sends states, such as daemon.SdNotifyReady, to the service manager as sd_notify(3)
// describes. It does nothing if NOTIFY_SOCKET is not set.
func notifySystemd(log *slog.Logger, states ...string) {
	text := strings.Join(states, "\n")
	if slices.Contains(states, daemon.SdNotifyReloading) { // systemd matches the notification to its reload request by the timestamp
		text += "\n" + daemon.SdNotifyMonotonicUsec()
	}
	if _, err := daemon.SdNotify(false, text); err != nil {
		log.Warn("could not notify the service manager", "states", states, "error", err)
	}
}
