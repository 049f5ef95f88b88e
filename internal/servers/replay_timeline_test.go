package servers

import (
	"errors"
	"strconv"
	"testing"
	"time"

	"github.com/lsnproxy/lsnproxy/lsn"
)

func TestReplayTimeline(t *testing.T) {
	type check struct {
		reported  uint32
		lsn       lsn.LSN
		streaming bool
		replays   uint32 // 0 if the follower refuses the commands
		want      uint32
		queries   int
	}
	// Timeline 2 begins at 0x100.
	for name, checks := range map[string][]check{
		"the first timeline":        {{1, 0x50, true, 1, 1, 0}},
		"streaming":                 {{2, 0x200, true, 2, 2, 1}, {2, 0x300, true, 2, 2, 0}},
		"about to replay a switch":  {{2, 0x100, true, 1, 2, 2}, {2, 0x200, true, 2, 2, 0}},
		"past the switch":           {{2, 0x108, true, 1, 1, 2}, {2, 0x108, true, 1, 1, 0}, {1, 0x108, false, 1, 1, 0}, {2, 0x108, true, 1, 1, 0}},
		"past it before streaming":  {{1, 0x108, false, 1, 1, 1}, {2, 0x108, true, 1, 1, 2}},
		"further past it":           {{2, 0x108, true, 1, 1, 2}, {1, 0x110, false, 1, 1, 1}, {2, 0x110, true, 1, 1, 0}},
		"streaming the old one":     {{2, 0x108, true, 1, 1, 2}, {1, 0x110, true, 1, 1, 0}},
		"led on by the archive":     {{1, 0x200, false, 2, 2, 1}, {1, 0x200, false, 2, 2, 0}, {1, 0x300, false, 3, 3, 1}},
		"past it, and refuses once": {{2, 0x108, true, 0, 2, 1}, {2, 0x108, true, 1, 1, 2}},
	} {
		var r ReplayTimeline
		for i, c := range checks {
			queries := 0
			r.failedAt = time.Time{} // the retry delay has passed
			got := r.Correct(lsn.Position{Timeline: c.reported, LSN: c.lsn}, c.streaming, func(command string) (string, error) {
				switch queries++; {
				case c.replays == 0:
					return "", errors.New("permission denied")
				case command == "TIMELINE_HISTORY 2":
					return "1\t0/100\tno recovery target specified\n", nil
				}
				return strconv.Itoa(int(c.replays)), nil
			})
			if got != c.want || queries != c.queries {
				t.Errorf("%s, check %d: timeline %d after %d queries, want %d after %d", name, i, got, queries, c.want, c.queries)
			}
		}
	}
}

func TestReplayTimelineLimitsRefusedQueries(t *testing.T) {
	var r ReplayTimeline
	queries := 0
	refuse := func(string) (string, error) { queries++; return "", errors.New("permission denied") }
	for i := range lsn.LSN(100) {
		r.Correct(lsn.Position{Timeline: 2, LSN: 0x200 + i}, true, refuse)
		r.failedAt = time.Time{}
	}
	if queries < 2 || queries > 10 {
		t.Errorf("%d queries", queries)
	}
}
