package wal

import (
	"hash/crc32"
	"slices"
	"testing"

	"github.com/lsnproxy/lsnproxy/lsn"
)

const testDatabase = 5

// builder writes WAL that a real server cannot easily be made to write.
type builder struct {
	Config
	magic    uint16
	bytes    []byte
	previous uint64
}

func newBuilder(blockSize uint64, nextXID uint32) *builder {
	const segment = 1 << 20
	// The WAL crosses a segment boundary and the LSN 1/0 early.
	start := lsn.LSN(1<<32 - 2*blockSize)
	return &builder{Config: Config{Start: start, SegmentSize: segment, BlockSize: blockSize, NextXID: nextXID}, magic: 0xD118}
}

func (b *builder) position() lsn.LSN { return b.Start + lsn.LSN(len(b.bytes)) }

func (b *builder) pageSpace() int { return int(b.BlockSize - uint64(b.position())%b.BlockSize) }

// beginPage writes a page header if the position is at the start of a page.
func (b *builder) beginPage(flags uint16, remaining int) {
	address := uint64(b.position())
	if address%b.BlockSize != 0 {
		return
	}
	header := make([]byte, longPageHeaderSize)
	le.PutUint32(header[32:], uint32(b.SegmentSize))
	le.PutUint32(header[36:], uint32(b.BlockSize))
	if address%b.SegmentSize == 0 {
		flags |= pageLongHeader
	} else {
		header = header[:shortPageHeaderSize]
	}
	le.PutUint16(header, b.magic)
	le.PutUint16(header[2:], flags)
	le.PutUint64(header[8:], address)
	le.PutUint32(header[16:], uint32(remaining))
	b.bytes = append(b.bytes, header...)
}

// addRecord writes a record with the given bytes after its header, and returns its end.
func (b *builder) addRecord(manager, info uint8, xid uint32, body []byte) lsn.LSN {
	b.beginPage(0, 0)
	rec := append(make([]byte, recordHeaderSize), body...)
	le.PutUint32(rec, uint32(len(rec)))
	le.PutUint32(rec[4:], xid)
	le.PutUint64(rec[8:], b.previous)
	rec[16], rec[17] = info, manager
	le.PutUint32(rec[recordCRCOffset:], crc32.Update(crc32.Checksum(body, castagnoli), castagnoli, rec[:recordCRCOffset]))
	b.previous = uint64(b.position())
	for len(rec) > 0 {
		b.beginPage(pageContinues, len(rec))
		n := min(len(rec), b.pageSpace())
		b.bytes, rec = append(b.bytes, rec[:n]...), rec[n:]
	}
	unit := uint64(recordAlignment)
	if manager == rmXLOG && info&typeMask == xlogSwitch {
		unit = b.SegmentSize
	}
	b.bytes = append(b.bytes, make([]byte, alignUp(uint64(b.position()), unit)-uint64(b.position()))...)
	return b.position()
}

func encodeWords(words ...uint32) []byte {
	var b []byte
	for _, w := range words {
		b = le.AppendUint32(b, w)
	}
	return b
}

func encodeMainData(data []byte) []byte {
	return slices.Concat([]byte{blockIDDataLong}, encodeWords(uint32(len(data))), data)
}

func encodeBlock(file uint32) []byte {
	return slices.Concat([]byte{0, 0, 0, 0}, encodeWords(1663, testDatabase, file, 0))
}

func (b *builder) addInsert(xid, file uint32) {
	b.addRecord(rmHeap, heapInsert, xid, slices.Concat(encodeBlock(file), encodeMainData([]byte{1, 0, 0})))
}

func (b *builder) addCompletion(operation uint8, xid uint32, subxacts ...uint32) lsn.LSN {
	data := slices.Concat(encodeWords(0, 0, xinfoSubxacts, uint32(len(subxacts))), encodeWords(subxacts...))
	return b.addRecord(rmTransaction, operation|xactHasInfo, xid, encodeMainData(data))
}

// addFiller writes a record of the given total length that changes nothing.
func (b *builder) addFiller(length int) lsn.LSN {
	return b.addRecord(rmLogicalMessage, 0, 0, encodeMainData(make([]byte, length-recordHeaderSize-5)))
}

// relcacheMessage is the first word of a relation cache invalidation message.
const relcacheMessage = invalidationRelcache & 0xFF

func insertedOnce(files ...uint32) []Change {
	var changes []Change
	for _, file := range files {
		changes = append(changes, Change{File: File{testDatabase, file}, Inserts: 1})
	}
	return changes
}

func cloneCommit(c *Commit) Commit {
	clone := *c
	clone.Changes, clone.Relations = append([]Change(nil), c.Changes...), append([]uint32(nil), c.Relations...)
	clone.Dropped, clone.Locked = append([]File(nil), c.Dropped...), append([]uint32(nil), c.Locked...)
	clone.Objects = append([]uint32(nil), c.Objects...)
	return clone
}

// decodeChunks passes wal to a new decoder in pieces of the given size.
func decodeChunks(t testing.TB, c Config, wal []byte, size int) (*Decoder, []Commit, error) {
	t.Helper()
	d, err := NewDecoder(c)
	if err != nil {
		t.Fatal(err)
	}
	var commits []Commit
	var buffer []byte
	for chunk := range slices.Chunk(wal, size) {
		buffer = append(buffer[:0], chunk...) // reused, because the decoder must not retain it
		if err := d.Write(buffer, func(c *Commit) { commits = append(commits, cloneCommit(c)) }); err != nil {
			return d, commits, err
		}
	}
	return d, commits, nil
}

// decode decodes everything written so far and checks the final position.
func (b *builder) decode(t testing.TB) (*Decoder, []Commit) {
	t.Helper()
	d, commits, err := decodeChunks(t, b.Config, b.bytes, 128<<10)
	if err != nil {
		t.Fatal(err)
	}
	if d.Position() != b.position() {
		t.Fatalf("position is %s, want %s", d.Position(), b.position())
	}
	return d, commits
}
