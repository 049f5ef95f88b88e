package wire

import "encoding/binary"

// Type OIDs for the columns of result sets that the proxy generates itself. All values are sent in
// text format.

const (
	oidInt8 = 20
	oidInt4 = 23
	oidText = 25
)

// AppendRowDescription appends a RowDescription for the named columns. types, if given, holds the
// pg_type OID of each column; the default is text.
func AppendRowDescription(dst []byte, columns []string, types ...uint32) []byte {
	start := len(dst)
	dst = beginMessage(dst, RowDescription)
	dst = binary.BigEndian.AppendUint16(dst, uint16(len(columns)))
	for i, name := range columns {
		oid, size := uint32(oidText), uint16(0xffff) // size -1: variable length
		if len(types) > 0 {
			oid = types[i]
		}
		switch oid {
		case oidInt4:
			size = 4
		case oidInt8:
			size = 8
		}
		dst = append(append(dst, name...), 0)
		dst = binary.BigEndian.AppendUint32(dst, 0) // table OID: none
		dst = binary.BigEndian.AppendUint16(dst, 0) // column number: none
		dst = binary.BigEndian.AppendUint32(dst, oid)
		dst = binary.BigEndian.AppendUint16(dst, size)
		dst = binary.BigEndian.AppendUint32(dst, 0xffffffff) // type modifier: none
		dst = binary.BigEndian.AppendUint16(dst, 0)          // format: text
	}
	return endMessage(dst, start)
}

// Null is the value that AppendDataRow sends as SQL NULL. It is unambiguous, because text cannot
// contain a zero byte.
const Null = "\x00"

// AppendDataRow appends a DataRow with the given values.
func AppendDataRow(dst []byte, values ...string) []byte {
	start := len(dst)
	dst = beginMessage(dst, DataRow)
	dst = binary.BigEndian.AppendUint16(dst, uint16(len(values)))
	for _, v := range values {
		if v == Null {
			dst = binary.BigEndian.AppendUint32(dst, 0xffffffff)
			continue
		}
		dst = binary.BigEndian.AppendUint32(dst, uint32(len(v)))
		dst = append(dst, v...)
	}
	return endMessage(dst, start)
}

// AppendCommandComplete appends a CommandComplete with the given command tag.
func AppendCommandComplete(dst []byte, tag string) []byte {
	start := len(dst)
	dst = append(append(beginMessage(dst, CommandComplete), tag...), 0)
	return endMessage(dst, start)
}
