package rejoin

import (
	"context"
	"encoding/binary"
	"errors"
	"hash/crc32"
	"time"

	"github.com/lsnproxy/lsnproxy/lsn"
)

// The layouts of page and record headers are those of XLogPageHeaderData and XLogRecord in
// PostgreSQL's xlog_internal.h and xlogrecord.h. They have not changed since PostgreSQL 9.5.
const (
	recordHeaderSize = 24
	pageContinues    = 0x1 // the page starts with the rest of a record
	pageOverwrites   = 0x8 // a crash cut off the record that would have continued on this page
)

// errNoRecord means that there is no valid WAL record at an LSN, as at the end of the WAL.
var errNoRecord = errors.New("no valid WAL record")

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// walFormat holds the sizes, in bytes, that determine the layout of a cluster's WAL.
type walFormat struct{ segmentSize, pageSize, alignment uint64 }

func (f walFormat) align(n uint64) uint64 { return (n + f.alignment - 1) / f.alignment * f.alignment }

// pageHeaderSize returns the size of the header of the page that starts at the given address.
func (f walFormat) pageHeaderSize(address uint64) uint64 {
	if address%f.segmentSize == 0 {
		return f.align(20) + 16
	}
	return f.align(20)
}

// walRecord describes one WAL record.
type walRecord struct {
	start, end, previous lsn.LSN
	size, xid, checksum  uint32
	resourceManager      byte
	kind                 byte     // the resource manager's bits of xl_info
	prefix               [48]byte // the first bytes after the header
}

func (r walRecord) isCheckpoint() bool         { return r.resourceManager == 0 && r.kind <= 0x10 }
func (r walRecord) isShutdownCheckpoint() bool { return r.resourceManager == 0 && r.kind == 0x00 }
func (r walRecord) isSwitch() bool             { return r.resourceManager == 0 && r.kind == 0x40 }

// nextOID returns the OID with which a server goes on that is promoted after this record, if the record
// sets that: a reservation of OIDs, or a shutdown checkpoint, which gives up the rest of one.
func (r walRecord) nextOID(major int) (oid uint32, ok bool) {
	switch {
	case r.isShutdownCheckpoint():
		return r.checkpointOID(major), true
	case r.resourceManager == 0 && r.kind == 0x30:
		return binary.NativeEndian.Uint32(r.prefix[r.mainDataOffset():]), true
	}
	return 0, false
}

// checkpointCounters returns a checkpoint's data from the next transaction ID on (CheckPoint in pg_control.h).
func (r walRecord) checkpointCounters(major int) []byte {
	offset := 24
	if major >= 19 {
		offset = 32
	}
	return r.prefix[r.mainDataOffset()+offset:]
}

// checkpointTimeline returns the timeline on which a checkpoint was made.
func (r walRecord) checkpointTimeline() uint32 {
	return binary.NativeEndian.Uint32(r.prefix[r.mainDataOffset()+8:])
}

// checkpointXID returns the next transaction ID as of a checkpoint's redo point, without its epoch.
func (r walRecord) checkpointXID(major int) uint32 {
	return uint32(binary.NativeEndian.Uint64(r.checkpointCounters(major)))
}

// checkpointOID returns the next OID as of a checkpoint's redo point.
func (r walRecord) checkpointOID(major int) uint32 {
	return binary.NativeEndian.Uint32(r.checkpointCounters(major)[8:])
}

// endsPreparedTransaction reports whether the record is a COMMIT PREPARED or a ROLLBACK PREPARED.
func (r walRecord) endsPreparedTransaction() bool {
	return r.resourceManager == 1 && (r.kind&0x70 == 0x30 || r.kind&0x70 == 0x40)
}

// mayEndTransactionBefore reports whether the record commits a transaction that is older than xid, or ends a prepared
// one, whose ID is not in the header.
func (r walRecord) mayEndTransactionBefore(xid uint32) bool {
	return r.endsPreparedTransaction() || r.resourceManager == 1 && r.kind&0x70 == 0x00 && int32(r.xid-xid) < 0
}

// showsNoTransactionBefore reports whether the record lists the running and prepared transactions (xl_running_xacts),
// and none of them is older than xid.
func (r walRecord) showsNoTransactionBefore(xid uint32) bool {
	return r.resourceManager == 8 && r.kind == 0x10 && int32(binary.NativeEndian.Uint32(r.prefix[r.mainDataOffset()+16:])-xid) >= 0
}

// changesSettings reports whether the record announces new values of the settings that the control file stores.
func (r walRecord) changesSettings() bool { return r.resourceManager == 0 && r.kind == 0x60 }

// mayLackPageImages reports whether the record changes full_page_writes, or is a checkpoint that began with it off.
func (r walRecord) mayLackPageImages() bool {
	return r.resourceManager == 0 && r.kind == 0x80 || r.isCheckpoint() && r.prefix[r.mainDataOffset()+16] == 0
}

// deletesRowVersion reports whether the record is a DELETE, or an UPDATE that needs new index entries.
func (r walRecord) deletesRowVersion() bool {
	return r.resourceManager == 10 && (r.kind&0x70 == 0x10 || r.kind&0x70 == 0x20)
}

// commitsOrAborts reports whether the record ends the transaction in its header.
func (r walRecord) commitsOrAborts() bool {
	return r.resourceManager == 1 && (r.kind&0x70 == 0x00 || r.kind&0x70 == 0x20)
}

// isCommit reports whether the record is a COMMIT, a PREPARE TRANSACTION or a COMMIT PREPARED.
func (r walRecord) isCommit() bool {
	operation := r.kind & 0x70
	return r.resourceManager == 1 && (operation == 0x00 || operation == 0x10 || operation == 0x30)
}

// changesFilesDirectly reports whether the record's replay removes, overwrites or resets files, and need not advance the
// minimum recovery point first, as the write of a buffer does.
func (r walRecord) changesFilesDirectly() bool {
	switch r.resourceManager {
	case 1: // it removes a file in pg_twophase
		return r.endsPreparedTransaction()
	case 2: // an init fork empties any later table with the same file number; the fork number follows three OIDs
		return r.kind == 0x10 && binary.NativeEndian.Uint32(r.prefix[r.mainDataOffset()+12:]) == 3
	case 3, 18: // a truncation of pg_xact or pg_commit_ts
		return r.kind == 0x10
	case 6: // a truncation of pg_multixact
		return r.kind == 0x30
	case 4, 5, 7: // databases, tablespaces and the relation map
		return true
	}
	return false
}

func (r walRecord) createsTablespace() bool { return r.resourceManager == 5 && r.kind == 0x00 }
func (r walRecord) dropsTablespace() bool   { return r.resourceManager == 5 && r.kind == 0x10 }

func (r walRecord) createsOrDropsDatabase() bool { return r.resourceManager == 4 }

// databaseCopy returns the OIDs of the destination and the source if the record copies a directory (xl_dbase_create_file_copy_rec).
func (r walRecord) databaseCopy() (to, from uint32, ok bool) {
	if !r.createsOrDropsDatabase() || r.kind != 0x00 {
		return 0, 0, false
	}
	data := r.prefix[r.mainDataOffset():]
	return binary.NativeEndian.Uint32(data), binary.NativeEndian.Uint32(data[8:]), true
}

// hasImage is BKPBLOCK_HAS_IMAGE.
const hasImage = 0x10

// isHintImage reports whether the record is a page image for new hint bits. The image shows that full_page_writes
// is on, so the page's new LSN cannot make replay skip a change to a copy of the page.
func (r walRecord) isHintImage() bool {
	return r.resourceManager == 0 && r.kind == 0xA0 && r.prefix[1]&hasImage != 0
}

// changedDatabase returns the OID of the database that the record creates or drops, or whose page it changes first, or else 0.
func (r walRecord) changedDatabase(major int) uint32 {
	const maxBlockID, hasHole = 32, 0x01
	switch {
	case r.createsOrDropsDatabase():
		return binary.NativeEndian.Uint32(r.prefix[r.mainDataOffset():])
	case r.size == recordHeaderSize || r.prefix[0] > maxBlockID:
		return 0
	}
	at := 4 // XLogRecordBlockHeader
	if r.prefix[1]&hasImage != 0 {
		compressed := byte(0x1C)
		if major < 15 {
			compressed = 0x02
		}
		if at += 5; r.prefix[8]&hasHole != 0 && r.prefix[8]&compressed != 0 {
			at += 2
		}
	}
	return binary.NativeEndian.Uint32(r.prefix[at+4:]) // the tablespace comes first
}

// isEmptyMessage reports whether the record is a logical message without prefix or content.
func (r walRecord) isEmptyMessage() bool {
	const emptySize = 24 + 1 // xl_logical_message, and the zero byte that ends the prefix
	return r.resourceManager == 21 && int(r.size) == recordHeaderSize+r.mainDataOffset()+emptySize
}

// commitsSubtransactions reports whether a commit record lists subtransactions. The flags follow the time.
func (r walRecord) commitsSubtransactions() bool {
	const hasInfo, hasSubtransactions = 0x80, 0x02
	return r.kind&hasInfo != 0 && binary.NativeEndian.Uint32(r.prefix[r.mainDataOffset()+8:])&hasSubtransactions != 0
}

// mainDataOffset returns where in prefix the main data of a record without block references begins. It follows the
// optional replication origin (253) and top-level transaction (252), and a short (255) or long (254) length.
func (r walRecord) mainDataOffset() (at int) {
	for _, part := range []struct {
		id   byte
		size int
	}{{253, 3}, {252, 5}, {255, 2}, {254, 5}} {
		if r.prefix[at] == part.id {
			if at += part.size; part.id >= 254 {
				break
			}
		}
	}
	return at
}

// commitTime returns the time in a record for which isCommit is true.
func (r walRecord) commitTime() time.Time {
	at := r.mainDataOffset()
	if r.kind&0x70 == 0x10 { // xl_xact_prepare
		at += 16
	}
	return postgresEpoch.Add(time.Duration(binary.NativeEndian.Uint64(r.prefix[at:])) * time.Microsecond)
}

var postgresEpoch = time.Date(2000, 1, 1, 0, 0, 0, 0, time.UTC)

// redo returns the LSN at which replay from a checkpoint record starts.
func (r walRecord) redo() lsn.LSN { return lsn.LSN(binary.NativeEndian.Uint64(r.prefix[2:])) }

// walReader reads WAL records and verifies their checksums.
type walReader struct {
	walFormat
	readPage func(address uint64) ([]byte, error) // returns a short page if there is none

	page    []byte
	address uint64
}

// loadPage makes the page that contains the given position the current one.
func (w *walReader) loadPage(position uint64) error {
	address := position - position%w.pageSize
	if w.page != nil && w.address == address {
		return nil
	}
	w.page = nil
	page, err := w.readPage(address)
	if err != nil {
		return err
	}
	if uint64(len(page)) != w.pageSize || binary.NativeEndian.Uint64(page[8:]) != address {
		return errNoRecord
	}
	w.page, w.address = page, address
	return nil
}

// readRecord returns the record at the given LSN, which is the start of a record or the end of the
// previous one.
func (w *walReader) readRecord(at lsn.LSN) (walRecord, error) {
	var r walRecord
	var header [recordHeaderSize]byte
	var done, size uint64
	position := uint64(at)
	for done == 0 || done < size {
		if err := w.loadPage(position); err != nil {
			return r, err
		}
		if position == w.address {
			flags := binary.NativeEndian.Uint16(w.page[2:])
			if flags&pageOverwrites != 0 {
				r, done = walRecord{}, 0
			}
			if (flags&pageContinues != 0) != (done > 0) {
				return r, errNoRecord
			}
			position += w.pageHeaderSize(position)
		}
		part := w.page[position-w.address:]
		if done == 0 {
			if position%w.alignment != 0 {
				return r, errNoRecord
			}
			r.start, size = lsn.LSN(position), uint64(binary.NativeEndian.Uint32(part))
			if size < recordHeaderSize {
				return r, errNoRecord
			}
		}
		part = part[:min(uint64(len(part)), size-done)]
		inHeader := uint64(copy(header[min(done, recordHeaderSize):], part))
		if body := part[inHeader:]; len(body) > 0 {
			copy(r.prefix[min(done+inHeader-recordHeaderSize, uint64(len(r.prefix))):], body)
			r.checksum = crc32.Update(r.checksum, castagnoli, body)
		}
		done += uint64(len(part))
		position += uint64(len(part))
	}
	r.checksum = crc32.Update(r.checksum, castagnoli, header[:20])
	if r.checksum != binary.NativeEndian.Uint32(header[20:]) {
		return r, errNoRecord
	}
	r.size, r.xid = uint32(size), binary.NativeEndian.Uint32(header[4:])
	r.previous = lsn.LSN(binary.NativeEndian.Uint64(header[8:]))
	r.kind, r.resourceManager = header[16]&0xF0, header[17]
	r.end = lsn.LSN(w.align(position))
	if r.isSwitch() { // the rest of the segment is unused
		r.end = lsn.LSN((position + w.segmentSize - 1) / w.segmentSize * w.segmentSize)
	}
	return r, nil
}

// hasRecord reports whether the WAL has the given record, which begins on the current page. In other WAL,
// its place holds arbitrary bytes, whose length could take many pages to refute.
func (w *walReader) hasRecord(r walRecord) bool {
	if binary.NativeEndian.Uint32(w.page[uint64(r.start)-w.address:]) != r.size {
		return false
	}
	found, err := w.readRecord(r.start)
	return err == nil && found == r
}

// readToEnd calls visit for each record from the given LSN to the end of the WAL, and returns the
// last one. It fails if there is no record at that LSN.
func (w *walReader) readToEnd(ctx context.Context, from lsn.LSN, visit func(walRecord)) (walRecord, error) {
	last, err := w.readRecord(from)
	for err == nil {
		visit(last)
		var next walRecord
		next, err = w.readRecord(last.end)
		if errors.Is(err, errNoRecord) || err == nil && next.previous != last.start {
			return last, nil
		}
		if last = next; err == nil {
			err = ctx.Err()
		}
	}
	return last, err
}

// findCheckpointBefore returns the last checkpoint record that precedes the record at the given LSN.
func (w *walReader) findCheckpointBefore(ctx context.Context, at lsn.LSN) (walRecord, error) {
	r, err := w.readRecord(at)
	for err == nil {
		if r.previous >= r.start {
			return r, errNoRecord
		}
		if r, err = w.readRecord(r.previous); err == nil && r.isCheckpoint() {
			return r, nil
		}
		if err == nil {
			err = ctx.Err()
		}
	}
	return r, err
}

// chooseStart returns a checkpoint's redo point, or its own LSN if that WAL is missing. After a rewind, it may be only in the archive.
func (w *walReader) chooseStart(redo, checkpoint lsn.LSN) lsn.LSN {
	if _, err := w.readRecord(redo); err != nil {
		return checkpoint
	}
	return redo
}
