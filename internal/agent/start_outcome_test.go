package agent

import (
	"log/slog"
	"os"
	"testing"
	"time"
)

func TestServerThatEndsAfterStartCommand(t *testing.T) {
	r := repairer{agent: &agent{Options: Options{Data: t.TempDir(), Log: slog.New(slog.DiscardHandler)}}, startedAt: time.Now().Add(-time.Minute)}
	if r.trackStart(); r.situation.startFailed {
		t.Error("a server that is about to start counts as failed")
	}
	must(t, os.WriteFile(r.Data+"/postmaster.opts", nil, 0o600))
	if r.trackStart(); !r.situation.startFailed {
		t.Error("a server that has ended counts as started")
	}
}
