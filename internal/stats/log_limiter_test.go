package stats

import (
	"bytes"
	"log/slog"
	"strings"
	"testing"
	"time"
)

// TestLogLimiter checks that LogLimiter logs the first of several equal messages, then their count
// every minute, and then that they have stopped.
func TestLogLimiter(t *testing.T) {
	var out bytes.Buffer
	log := slog.New(slog.NewTextHandler(&out, nil))
	var r LogLimiter
	now := time.Now()
	told := func(want ...string) {
		t.Helper()
		lines := strings.Split(strings.TrimSuffix(out.String(), "\n"), "\n")
		out.Reset()
		if len(want) == 0 {
			want = []string{""}
		}
		if len(lines) != len(want) {
			t.Fatalf("%q, want %q", lines, want)
		}
		for i := range want {
			if !strings.Contains(lines[i], want[i]) {
				t.Errorf("%q, want %q", lines[i], want[i])
			}
		}
	}
	r.Warn(log, now, `no database "a"`)
	r.Warn(log, now, `no database "b"`)
	r.Warn(log, now, "no room")
	told(`no database \"a\"`, "no room")
	r.LogSummaries(log, now.Add(logSummaryInterval-1))
	told()
	r.Warn(log, now, "no room")
	delete(r.lines, "no database ")
	r.LogSummaries(log, now.Add(logSummaryInterval))
	told("message repeated: no room")
	r.LogSummaries(log, now.Add(2*logSummaryInterval))
	told("message not repeated in the last minute: no room")
	r.Warn(log, now, "no room")
	told("no room")
}
