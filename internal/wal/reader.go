package wal

import (
	"encoding/binary"
	"fmt"
	"hash/crc32"

	"github.com/lsnproxy/lsnproxy/lsn"
)

// maxBuffered is how many bytes of one WAL record are kept in memory. A record can be up to 1 GB
// long; bytes beyond this limit are only used to verify its CRC.
const maxBuffered = 1 << 20

var (
	le         = binary.LittleEndian
	castagnoli = crc32.MakeTable(crc32.Castagnoli)
)

// recordReader splits a stream of WAL pages into verified records.
type recordReader struct {
	blockSize, segmentSize uint64
	format                 *format // nil before the first page header

	next     uint64 // LSN of the next input byte
	skipTo   uint64 // input before this LSN is padding
	previous uint64 // start of the last record, or 0 before the first

	inPage        bool // the header of the current page has been read
	pageHeader    [longPageHeaderSize]byte
	pageHeaderLen int

	// The following fields describe a WAL record that is being assembled from several pieces of
	// input.
	start          uint64
	length         uint32 // xl_tot_len, or 0 until its four bytes have arrived
	received       uint32
	crc            uint32 // CRC of the bytes after the record header
	buffer         []byte
	startedEarlier bool // the record began before the stream; the length field counts only its remaining bytes

	record record
}

func newReader(c Config) recordReader {
	return recordReader{blockSize: c.BlockSize, segmentSize: c.SegmentSize, next: uint64(c.Start)}
}

// read consumes a prefix of p and returns the rest. It also returns the record that
// the prefix completes, if any. The record is valid until the next call.
func (r *recordReader) read(p []byte) (*record, []byte, error) {
	if r.next < r.skipTo {
		n := min(r.skipTo-r.next, uint64(len(p)))
		r.advance(n)
		if p = p[n:]; len(p) == 0 {
			return nil, nil, nil
		}
	}
	if !r.inPage {
		n, err := r.readPageHeader(p)
		return nil, p[n:], err
	}
	page := p[:min(uint64(len(p)), r.blockSize-r.next&(r.blockSize-1))]
	if r.received == 0 && !r.startedEarlier {
		r.start = r.next
		// Most records are complete in the input and are decoded without a copy.
		if len(page) >= recordHeaderSize {
			if n := le.Uint32(page); n >= recordHeaderSize && uint64(n) <= uint64(len(page)) {
				r.advance(uint64(n))
				rec, err := r.finishRecord(page[:n], crc32.Update(0, castagnoli, page[recordHeaderSize:n]))
				return rec, p[n:], err
			}
		}
	}
	rec, n, err := r.readFragment(page)
	return rec, p[n:], err
}

func (r *recordReader) advance(n uint64) {
	r.next += n
	if r.next&(r.blockSize-1) == 0 {
		r.inPage = false
	}
}

// readFragment adds bytes of one page to the record in progress, and returns how
// many it consumed.
func (r *recordReader) readFragment(p []byte) (*record, int, error) {
	want := r.length
	if want == 0 {
		want = 4 // xl_tot_len, which alignment keeps within one page
	}
	p = p[:min(uint32(len(p)), want-r.received)]
	r.buffer = append(r.buffer, p[:min(len(p), maxBuffered-len(r.buffer))]...)
	headerPart := min(uint32(len(p)), recordHeaderSize-min(r.received, recordHeaderSize))
	r.crc = crc32.Update(r.crc, castagnoli, p[headerPart:])
	r.received += uint32(len(p))
	r.advance(uint64(len(p)))

	switch {
	case r.received < want:
		return nil, len(p), nil
	case r.length == 0:
		r.length = le.Uint32(r.buffer)
		if r.length < recordHeaderSize {
			return nil, 0, newCorruptionError(r.start, "record length is %d", r.length)
		}
		return nil, len(p), nil
	case r.startedEarlier:
		r.discardFragments()
		r.skipTo = alignUp(r.next, recordAlignment)
		r.record = record{end: lsn.LSN(r.skipTo), startedEarlier: true}
		return &r.record, len(p), nil
	}
	rec, err := r.finishRecord(r.buffer, r.crc)
	r.discardFragments()
	return rec, len(p), err
}

func (r *recordReader) discardFragments() {
	r.length, r.received, r.crc, r.buffer, r.startedEarlier = 0, 0, 0, r.buffer[:0], false
}

// finishRecord verifies and parses the record that ends at r.next. data holds its
// first bytes or all of them, and crc covers all bytes after the record header.
func (r *recordReader) finishRecord(data []byte, crc uint32) (*record, error) {
	if crc32.Update(crc, castagnoli, data[:recordCRCOffset]) != le.Uint32(data[recordCRCOffset:]) {
		return nil, newCorruptionError(r.start, "record has an incorrect CRC")
	}
	if prev := le.Uint64(data[8:]); prev >= r.start || r.previous != 0 && prev != r.previous {
		return nil, newCorruptionError(r.start, "record has the incorrect previous LSN %s", lsn.LSN(prev))
	}
	rec := &r.record
	if !rec.parse(data, r.format) {
		return nil, newCorruptionError(r.start, "record has invalid block headers")
	}
	r.previous = r.start
	r.skipTo = alignUp(r.next, recordAlignment)
	if rec.manager == rmXLOG && rec.info&typeMask == xlogSwitch {
		// The rest of the segment is unused, and has no page headers either.
		r.skipTo = alignUp(r.next, r.segmentSize)
	}
	rec.start, rec.end = lsn.LSN(r.start), lsn.LSN(r.skipTo)
	return rec, nil
}

// readPageHeader consumes bytes of a page header and returns how many.
func (r *recordReader) readPageHeader(p []byte) (int, error) {
	address := r.next - uint64(r.pageHeaderLen)
	header := r.pageHeader[:shortPageHeaderSize]
	if address&(r.segmentSize-1) == 0 {
		header = r.pageHeader[:longPageHeaderSize]
	}
	n := copy(header[r.pageHeaderLen:], p)
	r.next += uint64(n)
	r.pageHeaderLen += n
	if r.pageHeaderLen < len(header) {
		return n, nil
	}
	r.pageHeaderLen, r.inPage = 0, true
	return n, r.beginPage(header, address)
}

// beginPage verifies a page header, and checks that its continuation length matches the missing
// part of the record being assembled.
func (r *recordReader) beginPage(header []byte, address uint64) error {
	magic, flags, remaining := le.Uint16(header), le.Uint16(header[2:]), le.Uint32(header[16:])
	first := r.format == nil
	if first && magic != 0 {
		r.format = findFormat(magic)
		if r.format == nil {
			return &VersionError{Magic: magic}
		}
	}
	long := len(header) == longPageHeaderSize
	switch {
	case magic == 0 || magic != r.format.magic:
		return newCorruptionError(address, "page has the magic number 0x%04X", magic)
	case flags&^pageAllFlags != 0 || long != (flags&pageLongHeader != 0):
		return newCorruptionError(address, "page has the flags 0x%04X", flags)
	case le.Uint64(header[8:]) != address:
		return newCorruptionError(address, "page has the address %s", lsn.LSN(le.Uint64(header[8:])))
	case long && (uint64(le.Uint32(header[32:])) != r.segmentSize || uint64(le.Uint32(header[36:])) != r.blockSize):
		return newCorruptionError(address, "segment size is %d and block size is %d, expected %d and %d",
			le.Uint32(header[32:]), le.Uint32(header[36:]), r.segmentSize, r.blockSize)
	}
	if flags&pageOverwrites != 0 {
		// The server crashed before it wrote the rest of the record, and resumed writing WAL at
		// this page.
		r.discardFragments()
	}
	if flags&pageContinues == 0 {
		remaining = 0
	}
	if first && remaining > 0 {
		r.length, r.startedEarlier = remaining, true
	}
	if want := r.length - r.received; remaining != want {
		return newCorruptionError(address, "page continues a record with %d bytes, expected %d", remaining, want)
	}
	return nil
}

// alignUp rounds n up to a multiple of unit, which is a power of two.
func alignUp(n, unit uint64) uint64 { return (n + unit - 1) &^ (unit - 1) }

func newCorruptionError(at uint64, format string, args ...any) error {
	return fmt.Errorf("%w at %s: %s", ErrCorrupt, lsn.LSN(at), fmt.Sprintf(format, args...))
}
