package wal

import "github.com/lsnproxy/lsnproxy/lsn"

// record holds the parts of a WAL record that are needed to find which files a transaction changed.
type record struct {
	start, end     lsn.LSN
	xid            uint32
	manager, info  uint8
	startedEarlier bool // the record began before the start of the stream, so only its end LSN is known
	hasFile        bool
	file           File   // file of the first block reference
	data           []byte // main data, cut off if the record is longer than maxBuffered
}

// parse fills rec from the first bytes of a record, and reports whether its block
// headers are valid.
func (rec *record) parse(b []byte, f *format) bool {
	*rec = record{xid: le.Uint32(b[4:]), info: b[16], manager: b[17]}
	length := uint64(le.Uint32(b))
	c := byteCursor{data: b, offset: recordHeaderSize}
	var payload, mainData uint64 // bytes that follow the headers
headers:
	for uint64(c.offset)+payload < length && !c.failed {
		switch id := c.uint8(); id {
		case blockIDDataShort:
			mainData = uint64(c.uint8())
			break headers
		case blockIDDataLong:
			mainData = uint64(c.uint32())
			break headers
		case blockIDOrigin:
			c.take(2)
		case blockIDTopXID:
			c.take(4)
		default:
			if id > maxBlockID {
				return false
			}
			payload += rec.parseBlockHeader(&c, f)
		}
	}
	if c.failed || uint64(c.offset)+payload+mainData != length {
		return false
	}
	rec.data = b[min(length-mainData, uint64(len(b))):]
	return true
}

// parseBlockHeader reads a block reference after its ID, and returns the size of the
// block's data and page image.
func (rec *record) parseBlockHeader(c *byteCursor, f *format) uint64 {
	flags := c.uint8()
	size := uint64(c.uint16())
	if flags&blockHasImage != 0 {
		size += uint64(c.uint16())
		c.take(2) // hole offset
		if info := c.uint8(); info&imageHasHole != 0 && info&f.compressedImage != 0 {
			c.take(2) // hole length
		}
	}
	if flags&blockSameRelation == 0 {
		if locator := c.take(fileLocatorSize); locator != nil && !rec.hasFile {
			rec.file, rec.hasFile = parseFileLocator(locator), true
		}
	}
	c.take(4) // block number
	c.failed = c.failed || !rec.hasFile
	return size
}

// parseFileLocator reads a RelFileLocator.
func parseFileLocator(b []byte) File {
	return File{Database: le.Uint32(b[4:]), Number: le.Uint32(b[8:])}
}

// transactionEndRecord is a parsed commit or abort record. The slices hold encoded arrays.
type transactionEndRecord struct {
	xid, database                         uint32
	subxacts, droppedFiles, invalidations []byte
}

// parseTransactionEndRecord parses a commit or abort record. If the record is cut off or has
// an unknown section, it returns the sections before that and false.
func parseTransactionEndRecord(rec *record, f *format) (transactionEndRecord, bool) {
	done := transactionEndRecord{xid: rec.xid}
	c := byteCursor{data: rec.data}
	c.take(8) // skip the timestamp
	var xinfo uint32
	if rec.info&xactHasInfo != 0 {
		xinfo = c.uint32()
	}
	if xinfo&^xinfoKnown != 0 {
		return done, false
	}
	if xinfo&xinfoDatabase != 0 {
		done.database = c.uint32()
		c.take(4) // skip the tablespace OID
	}
	if xinfo&xinfoSubxacts != 0 {
		done.subxacts = c.readArray(4)
	}
	if xinfo&xinfoDroppedFiles != 0 {
		done.droppedFiles = c.readArray(fileLocatorSize)
	}
	if xinfo&xinfoDroppedStats != 0 {
		c.readArray(f.statsItemSize)
	}
	if xinfo&xinfoInvalidations != 0 {
		done.invalidations = c.readArray(invalidationSize)
	}
	if xinfo&xinfoTwoPhase != 0 {
		done.xid = c.uint32()
	}
	return done, !c.failed
}

// byteCursor reads little-endian values. After a read past the end, failed is set and
// all reads return zero values.
type byteCursor struct {
	data   []byte
	offset int
	failed bool
}

func (c *byteCursor) take(n uint64) []byte {
	rest := c.data[c.offset:]
	if n > uint64(len(rest)) {
		c.offset, c.failed = len(c.data), true
		return nil
	}
	c.offset += int(n)
	return rest[:n]
}

func (c *byteCursor) uint8() uint8 {
	if b := c.take(1); b != nil {
		return b[0]
	}
	return 0
}

func (c *byteCursor) uint16() uint16 {
	if b := c.take(2); b != nil {
		return le.Uint16(b)
	}
	return 0
}

func (c *byteCursor) uint32() uint32 {
	if b := c.take(4); b != nil {
		return le.Uint32(b)
	}
	return 0
}

// readArray reads a count and that many elements of the given size.
func (c *byteCursor) readArray(size int) []byte {
	return c.take(uint64(c.uint32()) * uint64(size))
}
