package cursor

import (
	"bytes"
	"encoding/binary"
	"slices"
	"strconv"

	"github.com/lsnproxy/lsnproxy/wire"
)

// restorableTypes lists the OIDs of built-in types and array types whose values survive conversion
// to text and back (pg_type.dat). Pseudo-types such as record are left out because they have no
// input function.
var restorableTypes = []uint32{
	16, 17, 18, 19, 20, 21, 23, 25, 26, 114, 650, 700, 701, 829, 869, 1042, 1043, 1082, 1083, 1114, 1184, 1186, 1266, 1560, 1562,
	1700, 2950, 3614, 3802, 3904, 3906, 3908, 3910, 3912, 3926,
	199, 1000, 1001, 1005, 1007, 1009, 1015, 1016, 1021, 1022, 1115, 1182, 1185, 1231, 2951, 3807,
}

// firstUserOID is the lowest OID that a user-defined object can have (FirstNormalObjectId in
// access/transam.h).
const firstUserOID = 16384

// resultColumn is a field of a RowDescription.
type resultColumn struct {
	name []byte
	typ  uint32
}

// parseRowDescription returns the fields of a RowDescription message; nil if it is not valid.
func parseRowDescription(description []byte) (columns []resultColumn) {
	const attributes, typeOffset = 18, 6
	if len(description) < wire.HeaderLen+2 {
		return nil
	}
	for fields := wire.Body(description)[2:]; len(fields) > 0; {
		name, rest, ok := wire.CString(fields)
		if !ok || len(name) == 0 || len(rest) < attributes {
			return nil
		}
		columns, fields = append(columns, resultColumn{name, binary.BigEndian.Uint32(rest[typeOffset:])}), rest[attributes:]
	}
	return columns
}

// columnTypesRoundTripAsText reports whether all columns of a RowDescription have types that can be converted
// back from text, which is required to recreate a cursor from its stored rows.
func columnTypesRoundTripAsText(description []byte) bool {
	columns := parseRowDescription(description)
	return len(columns) > 0 && !slices.ContainsFunc(columns, func(c resultColumn) bool {
		return c.typ < firstUserOID && !slices.Contains(restorableTypes, c.typ)
	})
}

// parseValueList parses a list of values in the format of Bind and DataRow from the front of data. A
// NULL value is returned as nil.
func parseValueList(data []byte) (values [][]byte, rest []byte, ok bool) {
	if len(data) < 2 {
		return nil, nil, false
	}
	rest = data[2:]
	for range binary.BigEndian.Uint16(data) {
		if len(rest) < 4 {
			return nil, nil, false
		}
		size := int(int32(binary.BigEndian.Uint32(rest)))
		switch rest = rest[4:]; {
		case size == -1:
			values = append(values, nil)
		case size < 0 || size > len(rest):
			return nil, nil, false
		default:
			values, rest = append(values, rest[:size]), rest[size:]
		}
	}
	return values, rest, true
}

// appendRecreateMessages appends messages that recreate the cursor on a server: they declare it over a
// VALUES list of the buffered rows, and move it to its current position. The list has an extra
// first row, which is skipped; the parameters in that row give the columns their types by OID.
func (c *bufferedCursor) appendRecreateMessages(p []byte) []byte {
	columns := parseRowDescription(c.description)
	count := binary.BigEndian.AppendUint16(nil, uint16(len(columns)))
	var targets, parameters [][]byte
	types := slices.Clone(count)
	for i, column := range columns {
		targets = append(targets, appendQuoted([]byte("column"+strconv.Itoa(i+1)+" AS "), column.name, `"`))
		parameters = append(parameters, []byte("$"+strconv.Itoa(i+1)))
		types = binary.BigEndian.AppendUint32(types, column.typ)
	}
	comma := []byte(", ")
	sql := slices.Concat([]byte(c.declaration+" SELECT "), bytes.Join(targets, comma), []byte(" FROM (VALUES ("), bytes.Join(parameters, comma))
	for _, row := range c.rows {
		values, _, _ := parseValueList(wire.Body(row))
		sql = append(sql, "), ("...)
		for i, value := range values {
			if i > 0 {
				sql = append(sql, ',')
			}
			if value == nil {
				sql = append(sql, "NULL"...)
			} else {
				sql = appendQuoted(sql, value, "'")
			}
		}
	}
	sql = append(sql, ")) AS buffered OFFSET 1\x00"...)
	nulls := slices.Concat([]byte{0, 0}, count, bytes.Repeat([]byte{0xff}, 4*len(columns)), []byte{0, 0})
	p = wire.AppendParse(p, "", append(sql, types...))
	p = wire.AppendExecute(append(wire.AppendBindHead(p, nil, "", len(nulls)), nulls...), "")
	if c.position > 0 {
		move := appendQuoted([]byte("MOVE FORWARD "+strconv.Itoa(c.position)+" IN "), []byte(c.name), `"`)
		p = wire.AppendParse(p, "", append(move, 0, 0, 0))
		p = wire.AppendExecute(append(wire.AppendBindHead(p, nil, "", 6), 0, 0, 0, 0, 0, 0), "")
	}
	return wire.AppendEmpty(p, wire.Sync)
}

// appendQuoted appends text to p, enclosed in the given quote character and with embedded quotes
// doubled. The result is an SQL identifier, or a string literal if standard_conforming_strings is
// on.
func appendQuoted(p, text []byte, quote string) []byte {
	p = append(append(p, quote...), bytes.ReplaceAll(text, []byte(quote), []byte(quote+quote))...)
	return append(p, quote...)
}
