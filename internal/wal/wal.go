// Package wal decodes PostgreSQL's physical write-ahead log and reports which relation files each
// committed transaction changed.
//
// The decoder does no I/O. It reads record headers, block references and commit records, never
// rows. Its memory is bounded, and it does not allocate per record. When it cannot tell what a
// commit changed, it reports the commit as Incomplete.
//
// It supports little-endian 64-bit servers of the major versions listed in format.go. reader.go
// splits pages into records, record.go parses them, tracker.go collects the changes of each
// transaction, and invalidation.go reads which objects a commit redefined.
package wal

import (
	"errors"
	"fmt"
	"math/bits"

	"github.com/lsnproxy/lsnproxy/lsn"
)

// File identifies the storage of a relation. The tablespace is omitted, so two
// relations of one database in different tablespaces can have the same File.
type File struct {
	Database uint32 // 0 for a shared catalog
	Number   uint32 // as returned by pg_relation_filenode
}

// Change counts the rows that a transaction wrote in one table, TOAST table or
// materialized view. The counts saturate, and are zero if pages were written and not rows. Row
// locks, pruning, freezing, and writes to sequences and built-in indexes are not changes.
type Change struct {
	File
	Inserts, Updates, Deletes uint32
}

// Commit describes a committed transaction, including its committed subtransactions. A Commit and
// its slices are valid only during the callback of Decoder.Write.
//
// A change that can become visible without a commit record, such as a new database or relation map,
// is reported as a Commit with XID 0 and either the Incomplete or the InPlace flag.
type Commit struct {
	// End is the value of pg_last_wal_replay_lsn() after replay of the commit.
	End lsn.LSN
	XID uint32
	// Database is the OID of the transaction's database. It is 0 if the WAL does
	// not contain it, for example if the transaction wrote no page.
	Database uint32
	// Changes has one element for each file, sorted by database and number.
	Changes []Change
	// Incomplete means that the commit may have changed anything in any database:
	// the transaction began before the stream did, exceeded a memory limit, or
	// wrote a record that the decoder does not understand.
	Incomplete bool
	// InPlace means that this is no commit, but a record that overwrites a page of the one file in
	// Changes, with immediate effect. VACUUM updates pg_class in this way.
	InPlace bool
	// Invalidates reports whether the commit record has cache invalidation messages, which all DDL
	// produces. It is also set if the commit record cannot be read.
	Invalidates bool
	// Relations has the OIDs in the relation cache invalidation messages, sorted and
	// without duplicates. OID 0 stands for all relations.
	Relations []uint32
	// Objects has the OID of every type, constraint or other object whose cached catalog row the
	// transaction wrote, among arbitrary other numbers. It is sorted and without duplicates.
	Objects []uint32
	// TablesAndSequences counts how often the transaction created or dropped a relation that has
	// system columns and is not a TOAST table. Views, indexes and composite types have none.
	TablesAndSequences int
	// CreatesStorage and DropsStorage report whether the transaction created or
	// dropped a file of a relation that is not temporary.
	CreatesStorage, DropsStorage bool
	// Dropped lists the files that the transaction dropped. A rewrite or TRUNCATE drops the table's old file.
	Dropped []File
	// Locked has the OIDs of the relations on which the transaction held an ACCESS EXCLUSIVE lock, sorted and without
	// duplicates. Weaker locks are not in the WAL.
	Locked []uint32
}

// Config describes the WAL that a Decoder receives.
type Config struct {
	// Start is the LSN of the first byte. It must be a multiple of BlockSize, and
	// may be in the middle of a record.
	Start       lsn.LSN
	SegmentSize uint64 // wal_segment_size in bytes
	BlockSize   uint64 // wal_block_size
	// NextXID is the server's next unassigned transaction ID, read with NextXIDQuery after the
	// server's WAL reached the start LSN. Older transactions may have written before that LSN, so
	// their commits are reported with Commit.Incomplete set.
	NextXID uint32
}

// NextXIDQuery returns the value for Config.NextXID without assigning a
// transaction ID. It must run in a transaction of its own. The xmax of a snapshot
// is not a substitute, because running transactions can have higher IDs.
const NextXIDQuery = `SELECT (3 + pg_catalog.age('3'::pg_catalog.xid)::pg_catalog.int8) & 4294967295`

// ErrCorrupt is wrapped by the errors for input that is not valid WAL.
var ErrCorrupt = errors.New("invalid WAL")

// VersionError reports WAL of a PostgreSQL version that the decoder does not support.
type VersionError struct {
	Magic uint16 // XLOG_PAGE_MAGIC of the server
}

func (e *VersionError) Error() string {
	return fmt.Sprintf("unsupported WAL format (page magic 0x%04X)", e.Magic)
}

// Decoder decodes one contiguous range of WAL. It is not safe for concurrent use.
type Decoder struct {
	reader   recordReader
	tracker  transactionTracker
	position lsn.LSN
	err      error
}

// NewDecoder returns a decoder for the WAL that begins at c.Start.
func NewDecoder(c Config) (*Decoder, error) {
	switch {
	case bits.OnesCount64(c.BlockSize) != 1 || c.BlockSize < 1<<10 || c.BlockSize > 1<<16:
		return nil, fmt.Errorf("WAL block size %d is not a power of two between 1 kB and 64 kB", c.BlockSize)
	case bits.OnesCount64(c.SegmentSize) != 1 || c.SegmentSize < 1<<20 || c.SegmentSize > 1<<30:
		return nil, fmt.Errorf("WAL segment size %d is not a power of two between 1 MB and 1 GB", c.SegmentSize)
	case uint64(c.Start)%c.BlockSize != 0:
		return nil, fmt.Errorf("start LSN %s is not at the beginning of a WAL page", c.Start)
	}
	return &Decoder{reader: newReader(c), tracker: newTracker(c.NextXID), position: c.Start}, nil
}

// Write decodes the next bytes of WAL, which may end anywhere, and calls commit
// for each commit in LSN order. It does not retain p. An error is a *VersionError
// or wraps ErrCorrupt, and all later calls return the same error.
func (d *Decoder) Write(p []byte, commit func(*Commit)) error {
	for len(p) > 0 && d.err == nil {
		var rec *record
		rec, p, d.err = d.reader.read(p)
		if rec == nil {
			continue
		}
		if c := d.tracker.applyRecord(rec, d.reader.format); c != nil {
			commit(c)
		}
		d.position = rec.end
	}
	return d.err
}

// Position returns the end of the last decoded record, or Config.Start before the
// first. Every commit that ends after Start and at or before Position has been
// reported. Like the replay position of a follower, it does not include the header
// of the next page, and it is the end of the segment after a switch record.
func (d *Decoder) Position() lsn.LSN { return d.position }
