package agent

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/agentproto"
	rejoiner "github.com/lsnproxy/lsnproxy/internal/rejoin"
	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

func TestNewLeaderKeepsItsRecordOfTheArchive(t *testing.T) {
	const first, before, after = "000000010000000000000003", "000000010000000000000005", "000000020000000000000009"
	r := archiver{agent: &agent{Options: Options{Data: t.TempDir()}}}
	for _, step := range []struct {
		leads, unchecked bool
		told, want       string
	}{
		{false, true, first, first},
		{false, true, before, before},
		{false, false, "", before},
		{true, false, after, before},
		{false, true, after, before},
		{false, false, after, after},
	} {
		s := state{server: serverState{ready: true, writable: step.leads, timeline: 2}}
		s.order.Archived, s.order.ArchivedUnchecked = step.told, step.unchecked
		_, err := r.updateRecord(t.Context(), &s)
		if got := string(rejoiner.ReadOwnFile(r.Data, rejoiner.ArchiveRecordFile)); err != nil || !strings.Contains(got, step.want) {
			t.Errorf("%+v: %s, %v", step, got, err)
		}
	}
}

func TestFollowerIsRecordedAsOneBeforeALeaderIsKnown(t *testing.T) {
	for name, c := range map[string]struct {
		leads        bool
		signal, want string
	}{
		"follower":          {want: rejoiner.NothingArchived},
		"leader":            {leads: true},
		"recovering leader": {signal: `{"timeout": 1}`},
	} {
		r := archiver{agent: &agent{Options: Options{Data: t.TempDir()}}}
		must(t, os.WriteFile(filepath.Join(r.Data, guardFile), []byte(c.signal), 0o600))
		_, err := r.updateRecord(t.Context(), &state{server: serverState{ready: true, writable: c.leads}})
		if got := rejoiner.ReadArchiveRecord(r.Data).Complete; err != nil || got != c.want {
			t.Errorf("%s: %q, %v", name, got, err)
		}
	}
}

func TestArchiveCommandThatHangsIsReported(t *testing.T) {
	t.Parallel()
	c := pgtest.Start(t, pgcluster.Options{Settings: map[string]string{"archive_mode": "on", "archive_command": "until test -e ../go; do sleep 0.1; done"}})
	n := c.Leader()
	a, err := newAgent(Options{Data: n.DataDir(), Bin: filepath.Dir(c.Program("postgres")), Command: n.Command})
	must(t, err)
	kept := fmt.Sprintf("%s.unarchived/%d/pg_wal/", a.Data, readControlFile(a.Data).system)
	must(t, errors.Join(os.MkdirAll(kept+"archive_status", 0o755), os.WriteFile(kept+"a", nil, 0o644), os.WriteFile(kept+"archive_status/a.ready", nil, 0o644)))
	done := make(chan error)
	go func() { done <- a.archiveKeptWAL(t.Context(), time.Millisecond) }()
	eventually(t, "the warning", func() bool { s, _ := a.snapshot(); return strings.Contains(s.archiveProblem, "is not archived") })
	must(t, errors.Join(os.WriteFile(filepath.Join(a.Data, "../go"), nil, 0o644), <-done))
}

func TestHasHandedOver(t *testing.T) {
	const checkpoint = 0x3000028
	for _, c := range []struct {
		name   string
		server serverState
		want   bool
	}{
		{"a switchover", serverState{timeline: 1, shutDownLSN: checkpoint}, true},
		{"still archiving", serverState{pid: 1, timeline: 1, shutDownLSN: checkpoint}, false},
		{"a crash", serverState{timeline: 1}, false},
		{"an older copy", serverState{timeline: 1, shutDownLSN: checkpoint - 0x1000000}, false},
		{"the leader lacks the checkpoint", serverState{timeline: 1, shutDownLSN: checkpoint + 120}, false},
		{"another timeline", serverState{timeline: 2, shutDownLSN: checkpoint}, false},
	} {
		s := state{server: c.server, order: agentproto.Response{Losses: []agentproto.Loss{{Timeline: 1, Branch: checkpoint + 120}}}}
		if got := s.hasHandedOver(); got != c.want {
			t.Errorf("%s: %v", c.name, got)
		}
	}
}

func TestLeaderWaitsWhileItsPredecessorBeginsToRejoin(t *testing.T) {
	r, s := archiver{runningAt: map[uint32]time.Time{}}, state{timeout: 3 * time.Second, serverChanged: time.Now()}
	for _, c := range []struct {
		seconds time.Duration
		running []uint32
		want    bool
	}{{14, nil, true}, {16, []uint32{2}, false}, {30, []uint32{1}, true}, {32, nil, true}, {37, nil, false}} {
		s.order.Predecessors.Running = c.running
		if got := r.awaitsPredecessor(&s, 1, s.serverChanged.Add(c.seconds*time.Second)); got != c.want {
			t.Errorf("%+v: %v", c, got)
		}
	}
}
