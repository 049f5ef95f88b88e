package main

import (
	"context"
	"fmt"
	"strings"
	"time"
)

// archiveSettings make the archiver slow, so that a leader often ends with segments to archive.
func (l *lab) archiveSettings() string {
	return fmt.Sprintf("archive_mode = on\narchive_timeout = 4\narchive_command = 'sleep 1 && cp %%p %[1]s/new.$$ && mv %[1]s/new.$$ %[1]s/%%f'\n", l.path("archive"))
}

func (l *lab) restoreCommand() string {
	return fmt.Sprintf("restore_command = 'cp %s/%%f %%p 2>/dev/null'\n", l.path("archive"))
}

// takeBackup takes the base backup that mistakes and checkArchive restore.
func (l *lab) takeBackup() {
	l.h1.mustRun(l.owner, l.pgProgram("pg_basebackup"), "-D", l.path("backup"), "-h", l.h1.path(), "-U", "postgres", "-c", "fast", "--no-sync")
}

// checkArchive restores the first backup from the archive alone. That yields every acknowledged row
// only if the archive has no gap.
func (l *lab) checkArchive() {
	leader := l.leader()
	if leader == nil {
		return // checkHistory has reported that
	}
	last := leader.mustQuery("SELECT pg_walfile_name(pg_switch_wal())")[0][0]
	l.require(waitLimit, "the last segment is archived", func() bool { return l.readFile(l.path("archive", last)) != "" })
	data := l.path("restored")
	leader.mustRun(l.owner, "cp", "-a", l.path("backup"), data)
	l.writeFile(data+"/recovery.signal", "", 0o600)
	l.writeFile(data+"/postgresql.auto.conf", l.restoreCommand()+fmt.Sprintf(
		"recovery_target_timeline = %d\narchive_mode = off\nlisten_addresses = ''\nunix_socket_directories = '%s'\nlog_filename = 'restored.log'\n",
		parseTimeline(last[:8]), data), 0o600)
	if _, err := leader.run(l.owner, l.pgProgram("pg_ctl"), "start", "-D", data, "-l", l.path("logs", "restored.log")); err != nil {
		l.fatalf("the backup cannot be restored from the archive: %v", err)
	}
	s := &session{conninfo: fmt.Sprintf("host=%s port=%d user=postgres", data, serverPort), timeout: 15 * time.Second}
	defer s.close()
	l.require(2*waitLimit, "the backup is restored from the archive", func() bool {
		rows, err := s.query(context.Background(), "SELECT pg_is_in_recovery()")
		return err == nil && rows[0][0] == "f"
	})
	rows, err := s.query(context.Background(), allRowsSQL)
	l.must(err)
	f := check(l.history.snapshot(), countRows(rows))
	l.logf("the restored backup lacks %d of %d acknowledged writes", f.Lost, f.Acknowledged)
	if f.Lost > l.result.Findings.Lost {
		l.failf("the archive has a gap: %s", strings.Join(f.Examples, "; "))
	}
}
