package failover

import (
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/lsnproxy/lsnproxy/internal/pgproc"
	"github.com/lsnproxy/lsnproxy/pgcluster"
)

func TestArchiverStatusIsRead(t *testing.T) {
	t.Parallel()
	w := startCluster(t, fastOptions(), pgcluster.Options{Followers: 1, Settings: map[string]string{"archive_mode": "on", "archive_command": "test ! -e refuse"}})
	p := w.probeFor(w.nodes[0].Addr())
	finishSegment := func() string {
		w.exec(0, "SELECT pg_logical_emit_message(false, '', '')")
		return w.mustQuery(0, "SELECT pg_walfile_name(pg_switch_wal() - 1)")
	}
	archived := finishSegment()
	eventually(t, "the archived segment is known", func() bool { return p.snapshot().Archived == archived })
	must(t, w.nodes[0].WriteFile("refuse", nil))
	failed := finishSegment()
	eventually(t, "the failure is known", func() bool { return p.snapshot().archiveFailure == failed })
}

func TestHealthChecksDoNotWaitForTheStatisticsCollector(t *testing.T) {
	t.Parallel()
	w := startCluster(t, fastOptions(), pgcluster.Options{Followers: 1, Settings: map[string]string{"archive_mode": "on", "archive_command": "true"}})
	postmaster, err := strconv.Atoi(w.mustQuery(0, `SELECT split_part(pg_read_file('postmaster.pid'), E'\n', 1)`))
	must(t, err)
	if w.mustQuery(0, "SELECT current_setting('server_version_num')") >= "15" {
		t.Skip("only PostgreSQL 14 has a statistics collector")
	}
	children := pgproc.ListChildren(postmaster)
	collector := children[slices.IndexFunc(children, func(pid int) bool { return strings.Contains(pgproc.ReadTitle(pid), "stats collector") })]
	must(t, syscall.Kill(collector, syscall.SIGSTOP))
	defer func() { must(t, syscall.Kill(collector, syscall.SIGCONT)) }()
	p := w.probeFor(w.nodes[0].Addr())
	start := p.snapshot().Seen
	eventually(t, "the health checks go on", func() bool {
		n := p.snapshot()
		if n.Failed != "" {
			t.Fatal(n.Failed)
		}
		return n.Seen.Since(start) > 3*w.options.Timeout
	})
}
