package wire

import "encoding/binary"

// What a server answers a Query with, for answers that are the proxy's own: text
// columns in text format.

const (
	oidInt8 = 20
	oidInt4 = 23
	oidText = 25
)

// AppendRowDescription names the columns of the rows to come, which are text unless types
// are given, by their numbers in pg_type.
func AppendRowDescription(dst []byte, columns []string, types ...uint32) []byte {
	start := len(dst)
	dst = beginMessage(dst, RowDescription)
	dst = binary.BigEndian.AppendUint16(dst, uint16(len(columns)))
	for i, name := range columns {
		oid, size := uint32(oidText), uint16(0xffff) // of variable length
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
		dst = binary.BigEndian.AppendUint32(dst, 0) // of no table,
		dst = binary.BigEndian.AppendUint16(dst, 0) // no column of one
		dst = binary.BigEndian.AppendUint32(dst, oid)
		dst = binary.BigEndian.AppendUint16(dst, size)
		dst = binary.BigEndian.AppendUint32(dst, 0xffffffff) // without a modifier,
		dst = binary.BigEndian.AppendUint16(dst, 0)          // as text
	}
	return endMessage(dst, start)
}

// Null is a value of a row that stands for SQL's NULL: no text can hold a zero.
const Null = "\x00"

// AppendDataRow appends a row.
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

// AppendCommandComplete ends the answer to one statement.
func AppendCommandComplete(dst []byte, tag string) []byte {
	start := len(dst)
	dst = append(append(beginMessage(dst, CommandComplete), tag...), 0)
	return endMessage(dst, start)
}
