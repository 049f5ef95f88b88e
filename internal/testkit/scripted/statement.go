package scripted

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"regexp"
	"strings"
	"sync"

	"github.com/jackc/pgx/v5/pgproto3"
	"github.com/jackc/pgx/v5/pgtype"
)

// statement is an entry of the script.
type statement struct {
	// pattern is the SQL text, in any case. # matches a number and % any text; run gets both as arguments.
	pattern string
	// Each column is "name type". A final ~ marks a value that depends on the server or on the time.
	columns   []string
	tag       string // "" for SELECT
	partial   bool   // PostgreSQL returns further rows
	writes    bool   // it assigns a transaction ID
	endsTxn   bool
	run       runFunc
	planError error // instead of run; Bind reports it
}

type runFunc func(b *backend, args []string) ([]row, error)

// command is SQL text that has matched a statement.
type command struct {
	*statement
	sql    string
	args   []string
	binary bool // the format of the result
}

var patterns = sync.OnceValue(func() (compiled []*regexp.Regexp) {
	wildcards := strings.NewReplacer("#", `([0-9]+)`, "%", "(.*?)")
	for _, s := range script {
		compiled = append(compiled, regexp.MustCompile("(?is)^"+wildcards.Replace(regexp.QuoteMeta(s.pattern))+"$"))
	}
	return compiled
})

// cached remembers the results of f. Regular expressions are slow with the race detector.
func cached[T any](f func(string) T) func(string) T {
	var results sync.Map
	return func(text string) T {
		result, ok := results.Load(text)
		if !ok {
			result, _ = results.LoadOrStore(text, f(text))
		}
		return result.(T)
	}
}

// match finds the first statement of the script that matches sql.
var match = cached(func(sql string) command {
	for i, pattern := range patterns() {
		if m := pattern.FindStringSubmatch(sql); m != nil {
			return command{statement: script[i], sql: sql, args: m[1:]}
		}
	}
	return command{}
})

var (
	statementText = regexp.MustCompile(`(?:--.*|'[^']*'|[^;])+`)
	leadingHint   = regexp.MustCompile(`^\s*(/\*.*?\*/\s*)?`)
)

// splitStatements returns the statements of a Query message, without their hints for the proxy.
var splitStatements = cached(func(text string) (statements []string) {
	for _, sql := range statementText.FindAllString(text, -1) {
		if sql = leadingHint.ReplaceAllString(sql, ""); sql != "" {
			statements = append(statements, sql)
		}
	}
	return statements
})

var typeOIDs = map[string]uint32{
	"bool": pgtype.BoolOID, "bytea": pgtype.ByteaOID, "int4": pgtype.Int4OID, "int8": pgtype.Int8OID, "name": pgtype.NameOID,
	"numeric": pgtype.NumericOID, "oid": pgtype.OIDOID, "text": pgtype.TextOID, "timestamptz": pgtype.TimestamptzOID,
	"xid": pgtype.XIDOID, "xid8": pgtype.XID8OID, "void": 2278, "pg_lsn": 3220, "pg_snapshot": 5038,
}

func (s *statement) rowDescription() *pgproto3.RowDescription {
	d := &pgproto3.RowDescription{}
	for _, column := range s.columns {
		name, typ, _ := strings.Cut(strings.TrimSuffix(column, "~"), " ")
		d.Fields = append(d.Fields, pgproto3.FieldDescription{Name: []byte(name), DataTypeOID: typeOIDs[typ], DataTypeSize: -1, TypeModifier: -1})
	}
	return d
}

func (s *statement) commandComplete(rows int) *pgproto3.CommandComplete {
	return &pgproto3.CommandComplete{CommandTag: []byte(cmp.Or(s.tag, fmt.Sprint("SELECT ", rows)))}
}

// row holds values for encode.
type row []any

// lsnAfter and snapshotAfter are the LSN and the snapshot after the commit with the given index.
type (
	lsnAfter      int
	snapshotAfter int
)

const firstXID = 1000

// bytes never returns an LSN inside a page header, where no record ends.
func (i lsnAfter) bytes() uint64 { return 0x3000060 + 0x80*uint64(i) }

func (r row) encode(inBinary bool) *pgproto3.DataRow {
	d := &pgproto3.DataRow{}
	for _, value := range r {
		d.Values = append(d.Values, encode(value, inBinary))
	}
	return d
}

func encode(value any, inBinary bool) []byte {
	var text string
	var fields any // the binary form
	switch v := value.(type) {
	case nil:
		return nil
	case bool:
		text, fields = fmt.Sprint(v)[:1], v
	case lsnAfter:
		text, fields = fmt.Sprintf("0/%X", v.bytes()), v.bytes()
	case snapshotAfter:
		next := uint64(firstXID + v + 1)
		text, fields = fmt.Sprintf("%d:%[1]d:", next), struct {
			Running    int32
			Xmin, Xmax uint64
		}{0, next, next}
	default:
		text, fields = fmt.Sprint(v), v
	}
	if !inBinary {
		return []byte(text)
	}
	encoded, err := binary.Append(nil, binary.BigEndian, fields)
	if err != nil {
		panic(fmt.Sprintf("the script has no binary form of %T", value))
	}
	return encoded
}
