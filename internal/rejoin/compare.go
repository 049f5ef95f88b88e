package rejoin

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"github.com/lsnproxy/lsnproxy/lsn"
)

// Timeline histories do not show that two servers have the same WAL. A restored copy of a leader has changes
// of its own before the branch point, which no rewind undoes.

// compareWAL checks that the leader has the server's WAL up to the last record that the histories say they share.
// Otherwise it asks for a base backup, and corrects d as far as it can.
func (j *job) compareWAL(ctx context.Context, wal *walReader, d *divergence, shared walRecord) error {
	different, dated := shared, shared
	if j.wasLeader {
		dated = findDatedRecord(ctx, wal, shared)
	}
	compared, err := j.leader.checkHasRecord(ctx, j.walFormat, shared)
	if err == nil && dated != shared {
		different = dated
		_, err = j.leader.checkHasRecord(ctx, j.walFormat, dated)
	}
	if needsBackup(err) {
		d.branch, d.differs = j.findEndOfSharedWAL(ctx, wal, different), true
	}
	if err != nil || compared {
		return err
	}
	d.mayBeCopy = d.last.end < d.branch
	if j.uncompared = d.last.end <= d.branch; j.uncompared {
		err = j.recallRefusal()
	}
	if err != nil || !j.wasLeader {
		return err
	}
	found, same := j.compareWithArchive(ctx, shared)
	if same && dated != shared {
		hasDated, sameDated := j.compareWithArchive(ctx, dated)
		same = sameDated || !hasDated
	}
	if same {
		return nil
	}
	d.mayBeCopy, d.differs = d.mayBeCopy || found, d.differs || found
	return cannotRewind(errors.New("the server has been a primary, and neither the leader nor the archive shows that it wrote the same WAL"))
}

// compareBacklog is for a former leader that has run as a follower. If it is a restored copy that has streamed
// by chance, only the WAL that it wrote itself differs, so the last segments that are not archived are compared.
func (j *job) compareBacklog(ctx context.Context, d *divergence) error {
	if !j.wasLeader || !d.control.isFollower() || d.differs || j.archiveMode == "off" {
		return nil
	}
	remaining := 2 // the last one may have been received, and not marked yet
	for _, path := range slices.Backward(j.listWaitingFiles()) {
		name := filepath.Base(path)
		n, isSegment := parseSegmentName(name, j.segmentSize)
		if !isSegment || !d.history.hasSegmentBefore(name, n, j.segmentSize, min(d.branch, d.last.end)) {
			continue
		}
		ours, _ := os.ReadFile(path) // keepUnarchivedWAL reports that
		if differs, err := j.leader.hasOtherPages(ctx, j.walFormat, n, ours); err != nil {
			return err
		} else if differs {
			d.branch, d.differs = 0, true
			return j.refuseMixedWAL(fmt.Errorf("the server and the leader have different WAL in %s", name))
		}
		if remaining--; remaining == 0 {
			break
		}
	}
	return nil
}

// hasOtherPages compares a complete segment as far as both servers have written it. The leader may have removed
// it, or may not have received the padding after a segment switch.
func (s *leaderConn) hasOtherPages(ctx context.Context, f walFormat, number uint64, ours []byte) (_ bool, err error) {
	const readSize = 4 << 20 // commits may wait for the server, so a query for each page would take too long
	var theirs []byte
	address := number * f.segmentSize
	for page := range slices.Chunk(ours, int(f.pageSize)) {
		if len(theirs) == 0 {
			if theirs, err = s.readWAL(ctx, f, address, readSize); err != nil {
				return false, err
			}
		}
		if len(theirs) < len(page) || !hasPageAddress(page, address) || !hasPageAddress(theirs, address) {
			break
		}
		if !bytes.HasPrefix(theirs, page) {
			return true, nil
		}
		address, theirs = address+f.pageSize, theirs[len(page):]
	}
	return false, nil
}

// findDatedRecord returns the last commit or checkpoint up to r, or else the oldest record. Those have a timestamp.
// Others, such as a segment switch, can be equal on two servers by chance.
func findDatedRecord(ctx context.Context, wal *walReader, r walRecord) walRecord {
	for !r.isCommit() && !r.isCheckpoint() && ctx.Err() == nil {
		previous, err := wal.readRecord(r.previous)
		if err != nil || previous.start >= r.start {
			break
		}
		r = previous
	}
	return r
}

// findEndOfSharedWAL returns where the server's WAL parts from the leader's, given a record that
// differs although the timeline histories agree. Without a shared record, that is where its WAL begins.
func (j *job) findEndOfSharedWAL(ctx context.Context, ours *walReader, different walRecord) lsn.LSN {
	theirs, _ := j.leader.openWAL(ctx, j.walFormat)
	missing := ^uint64(0) // a page that the leader lacks; asking again for each record would be slow
	for {
		r, err := ours.readRecord(different.previous)
		if err != nil || r.start >= different.start || ctx.Err() != nil {
			return different.start
		}
		if page := uint64(r.start) / j.pageSize; page == missing || theirs.loadPage(uint64(r.start)) != nil {
			missing = page
		} else if theirs.hasRecord(r) {
			end := r.end
			if r = findDatedRecord(ctx, ours, r); theirs.loadPage(uint64(r.start)) != nil || theirs.hasRecord(r) {
				return end
			}
		}
		different = r
	}
}

// compareWithArchive reports whether restore_command finds the WAL of the leader's history at the record's LSNs, and
// whether that has the same record. An unreachable archive or a short file shows nothing.
func (j *job) compareWithArchive(ctx context.Context, r walRecord) (found, same bool) {
	var name string
	var segment []byte
	wal := &walReader{walFormat: j.walFormat, readPage: func(address uint64) ([]byte, error) {
		if next := j.leader.history.segmentName(address/j.segmentSize, j.segmentSize); next != name {
			name = next
			segment, _ = j.sampleArchive(ctx, name, j.Timeout)
		}
		offset := address % j.segmentSize
		if found = offset+j.pageSize <= uint64(len(segment)); !found {
			return nil, nil
		}
		return segment[offset : offset+j.pageSize], nil
	}}
	theirs, err := wal.readRecord(r.start)
	return found, err == nil && theirs == r
}

// checkHasRecord fails if the leader has other WAL where the timeline histories say that it has the
// given record. This happens if two servers were promoted at the same LSN and chose the same
// timeline, which pg_rewind does not detect. WAL that the leader has removed cannot be compared.
func (s *leaderConn) checkHasRecord(ctx context.Context, f walFormat, ours walRecord) (compared bool, err error) {
	var written bool
	if err := s.conn.QueryRow(ctx, "SELECT pg_current_wal_flush_lsn() >= $1::text::pg_lsn", ours.end.String()).Scan(&written); err != nil {
		return false, err
	}
	wal, removed := s.openWAL(ctx, f)
	theirs, err := wal.readRecord(ours.start)
	switch {
	case err != nil && !errors.Is(err, errNoRecord):
		return false, err
	case written && (*removed || theirs == ours):
		return !*removed, nil
	}
	return true, cannotRewind(fmt.Errorf("the server and the leader have different WAL at %s on timeline %d", ours.start, s.history.timelineAt(ours.start)))
}

// openWAL returns a reader of the leader's WAL, and a flag that tells whether the file of the latest
// page is missing.
func (s *leaderConn) openWAL(ctx context.Context, f walFormat) (_ *walReader, removed *bool) {
	removed = new(bool)
	return &walReader{walFormat: f, readPage: func(address uint64) (page []byte, err error) {
		page, err = s.readWAL(ctx, f, address, f.pageSize)
		*removed = page == nil
		return page, err
	}}, removed
}

// readWAL returns up to length bytes from one of the leader's segments, or nil if its file is missing.
func (s *leaderConn) readWAL(ctx context.Context, f walFormat, address, length uint64) (wal []byte, err error) {
	err = s.conn.QueryRow(ctx, "SELECT pg_read_binary_file($1, $2, $3, true)",
		"pg_wal/"+s.history.segmentName(address/f.segmentSize, f.segmentSize), address%f.segmentSize, length).Scan(&wal)
	return wal, err
}
