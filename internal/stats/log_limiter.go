package stats

import (
	"log/slog"
	"strings"
	"sync"
	"time"
)

// LogLimiter limits warnings that an outage would repeat thousands of times. It logs the first
// occurrence at once, then the number of repeats every minute, and finally that the repeats have
// stopped. It is safe for concurrent use.
type LogLimiter struct {
	mu    sync.Mutex
	lines map[string]*limitedLine
}

type limitedLine struct {
	loggedAt   time.Time // when the message or its repeat count was last logged
	suppressed int
}

// logSummaryInterval is how long repeats are counted before the count is logged.
const logSummaryInterval = time.Minute

// Warn logs a warning, or only counts it if the same message was logged recently. Messages are
// compared up to their first double quote.
func (r *LogLimiter) Warn(log *slog.Logger, now time.Time, message string, args ...any) {
	key, _, _ := strings.Cut(message, `"`)
	r.mu.Lock()
	if line := r.lines[key]; line != nil {
		line.suppressed++
		r.mu.Unlock()
		return
	}
	if r.lines == nil {
		r.lines = make(map[string]*limitedLine)
	}
	r.lines[key] = &limitedLine{loggedAt: now}
	r.mu.Unlock()
	log.Warn(message, args...)
}

// LogSummaries logs how often each message has been repeated, for messages last logged at least
// logSummaryInterval ago. If a message has not been repeated, it logs that fact and stops tracking
// the message.
func (r *LogLimiter) LogSummaries(log *slog.Logger, now time.Time) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for key, line := range r.lines {
		if now.Sub(line.loggedAt) < logSummaryInterval {
			continue
		}
		if line.suppressed == 0 {
			delete(r.lines, key)
			log.Info("message not repeated in the last minute: " + strings.TrimRight(key, " "))
			continue
		}
		log.Warn("message repeated: "+strings.TrimRight(key, " "), "times", line.suppressed)
		line.loggedAt, line.suppressed = now, 0
	}
}
