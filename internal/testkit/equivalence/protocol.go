package equivalence

import (
	"encoding/binary"
	"strings"

	"github.com/lsnproxy/lsnproxy/wire"
)

var (
	statementNames = []string{"", "", "", "a", "b", "c"}
	portalNames    = []string{"p", "r"}
)

// pickPortal picks a portal name for a statement. An unnamed statement always gets the unnamed
// portal, which is executed only directly after its Bind. Only unnamed statements can be BEGIN
// here, and PostgreSQL 15 crashes if a portal for BEGIN is executed again after the transaction has
// failed.
func (s *generator) pickPortal(statement string) string {
	if statement == "" || s.IntN(2) == 0 {
		return ""
	}
	return pick(s, portalNames)
}

// paramStatement is an SQL text and its number of parameters.
type paramStatement struct {
	sql    string
	params int
}

var paramStatements = []paramStatement{
	{"select $1::int + 1", 1},
	{"select $1::text, $2::int", 2},
	{"select * from eq.items where id = $1", 1},
	{"select name from eq.items where id < $1 and name <> $2 order by id", 2},
	{"insert into s%N.t values ($1, $2)", 2},
	{"insert into s%N.u values ($1, $2) returning *", 2},
	{"update s%N.t set b = $2 where a = $1", 2},
	{"delete from s%N.t where a = $1", 1},
	{"select 10 / $1::int", 1},
	{"select generate_series(1, $1::int)", 1},
	{"select $1::eq.mood", 1},
	{"select set_config('extra_float_digits', $1, false)", 1},
	{"select eq.noisy($1)", 1},
}

func encodeInt16(n int) string { return string(binary.BigEndian.AppendUint16(nil, uint16(n))) }
func encodeInt32(n int) string { return string(binary.BigEndian.AppendUint32(nil, uint32(n))) }

func newParse(name, sql string, types ...int) message {
	body := name + "\x00" + sql + "\x00" + encodeInt16(len(types))
	for _, t := range types {
		body += encodeInt32(t)
	}
	return message{wire.Parse, body}
}

func newDescribeOrClose(typ, kind byte, name string) message {
	return message{typ, string(kind) + name + "\x00"}
}

func newExecute(portal string, rows int) message {
	return message{wire.Execute, portal + "\x00" + encodeInt32(rows)}
}

// newBind returns a Bind message with the given number of parameters, with random values and random
// parameter and result formats.
func (s *generator) newBind(portal, name string, params int) message {
	var formats, values strings.Builder
	for range params {
		switch s.IntN(8) {
		case 0:
			formats.WriteString(encodeInt16(1))
			values.WriteString(encodeInt32(4) + encodeInt32(s.IntN(9)))
		case 1:
			formats.WriteString(encodeInt16(0))
			values.WriteString(encodeInt32(-1))
		default:
			formats.WriteString(encodeInt16(0))
			v := pick(s, []string{"1", "2", "3", "7", "40", "0", "calm", "x", "5000"})
			values.WriteString(encodeInt32(len(v)) + v)
		}
	}
	body := portal + "\x00" + name + "\x00" + encodeInt16(params) + formats.String() + encodeInt16(params) + values.String()
	switch s.IntN(6) {
	case 0:
		body += encodeInt16(1) + encodeInt16(1) // all results in binary
	case 1:
		body += encodeInt16(2) + encodeInt16(0) + encodeInt16(1) // valid only for a result with two columns
	default:
		body += encodeInt16(0)
	}
	return message{wire.Bind, body}
}

// parseBindExecute returns the messages that prepare and execute sql under name, with optional
// Describe and Close messages and without a Sync.
func (s *generator) parseBindExecute(name, sql string, params *paramStatement) []message {
	n := 0
	if params != nil {
		n = params.params
	}
	var types []int
	if n > 0 && s.IntN(6) == 0 {
		types = []int{23}
	}
	portal := s.pickPortal(name)
	m := []message{newParse(name, sql, types...)}
	if s.IntN(4) == 0 {
		m = append(m, newDescribeOrClose(wire.Describe, 'S', name))
	}
	m = append(m, s.newBind(portal, name, n))
	if s.IntN(2) == 0 {
		m = append(m, newDescribeOrClose(wire.Describe, 'P', portal))
	}
	m = append(m, newExecute(portal, pick(s, []int{0, 0, 0, 1, 3})))
	if s.IntN(6) == 0 {
		m = append(m, newExecute(portal, s.IntN(3)))
	}
	if s.IntN(8) == 0 {
		m = append(m, newDescribeOrClose(wire.Close, 'P', portal))
	}
	return m
}

// pickStatement picks the SQL for a statement of the given name. The second result is nil if the
// SQL has no parameters.
func (s *generator) pickStatement(name string) (string, *paramStatement) {
	switch {
	case s.IntN(2) == 0:
	case name == "":
		return s.pickAnySQL(), nil
	default:
		return s.pickSQL(statements), nil
	}
	t := pick(s, paramStatements)
	return s.pickSQL([]string{t.sql}), &t
}

// genExtendedQuery generates typical driver traffic: it prepares a statement or executes a prepared
// statement, and then sends Sync.
func (s *generator) genExtendedQuery() [][]message {
	name := pick(s, statementNames)
	sync := message{wire.Sync, ""}
	switch s.IntN(8) {
	case 0:
		sql, _ := s.pickStatement(name)
		steps := singleStepList(newParse(name, sql), newDescribeOrClose(wire.Describe, 'S', name), sync)
		return append(steps, []message{s.newBind("", name, s.IntN(3)), newExecute("", 0), sync})
	case 1, 2:
		portal := s.pickPortal(name)
		return singleStepList(s.newBind(portal, name, s.IntN(3)), newExecute(portal, s.IntN(3)), sync)
	case 3:
		sql, t := s.pickStatement(name)
		return singleStepList(append(append([]message{newDescribeOrClose(wire.Close, 'S', name)}, s.parseBindExecute(name, sql, t)...), sync)...)
	case 4: // resume a portal from an earlier step, which exists only inside a transaction
		portal := pick(s, portalNames)
		return singleStepList(newExecute(portal, s.IntN(3)), sync)
	default:
		sql, t := s.pickStatement(name)
		return singleStepList(append(s.parseBindExecute(name, sql, t), sync)...)
	}
}

// genMessageMix generates a random mix of extended-protocol messages in one or more steps. Each
// step ends with Flush, Sync or a Query.
func (s *generator) genMessageMix() [][]message {
	var steps [][]message
	for {
		var m []message
		for range 1 + s.IntN(6) {
			name := pick(s, statementNames)
			portal := s.pickPortal(name)
			switch s.IntN(12) {
			case 0:
				sql, _ := s.pickStatement(name)
				m = append(m, newParse(name, sql))
			case 1:
				m = append(m, s.newBind(portal, name, s.IntN(3)))
			case 2:
				m = append(m, newDescribeOrClose(wire.Describe, 'S', name))
			case 3:
				m = append(m, newDescribeOrClose(wire.Describe, 'P', portal))
			case 4:
				m = append(m, newExecute(pick(s, portalNames), s.IntN(3)))
			case 5:
				m = append(m, newDescribeOrClose(wire.Close, pick(s, []byte{'S', 'P'}), pick(s, []string{name, portal})))
			case 6:
				m = append(m, message{wire.Sync, ""})
			case 7:
				m = append(m, message{wire.Flush, ""})
			case 8:
				m = append(m, s.newBind(portal, name, 0), newExecute(portal, s.IntN(3)))
			default:
				sql, t := s.pickStatement(name)
				m = append(m, s.parseBindExecute(name, sql, t)...)
			}
		}
		if s.IntN(3) > 0 {
			return append(steps, append(m, message{wire.Sync, ""}))
		}
		if s.IntN(8) == 0 { // send a Query in the middle of a batch, without a Sync
			m = append(m, newQuery(s.pickSQL(statements)))
			return append(steps, m)
		}
		steps = append(steps, append(m, message{wire.Flush, ""}))
	}
}

// genCopy generates a COPY FROM STDIN with valid or invalid data, in one or more steps.
func (s *generator) genCopy() [][]message {
	sql := s.pickSQL([]string{
		"copy s%N.u from stdin", "copy s%N.u(a) from stdin", "copy s%N.t from stdin", "copy s%N.u from stdin (format csv)",
		"copy s%N.u from stdin (format binary)", "copy s%N.nope from stdin",
	})
	row := func() string {
		return pick(s, []string{"11\tx\n", "12\ty\n", "13\n", "14,z\n", "1\tdouble\n", "2000\tmuch\n", "\\.\n", "a\tb\n", "15\t\\N\n", "", "16\tha"})
	}
	var data []message
	for range s.IntN(4) {
		data = append(data, message{wire.CopyData, row()})
	}
	end := message{wire.CopyDone, ""}
	if s.IntN(4) == 0 {
		end = message{wire.CopyFail, "changed my mind\x00"}
	}
	data = append(data, end)
	sync := message{wire.Sync, ""}
	switch s.IntN(5) {
	case 0:
		more := s.pickSQL(statements)
		return [][]message{{newQuery(s.pickSQL(statements) + "; " + sql + "; " + more)}, data}
	case 1:
		return singleStepList(append([]message{newQuery(sql)}, data...)...)
	case 2:
		begin := append(s.parseBindExecute(pick(s, statementNames), sql, nil), sync)
		return [][]message{begin, append(data, sync)}
	case 3:
		m := []message{newParse("", sql), s.newBind("", "", 0), newExecute("", 0)}
		return singleStepList(append(append(m, data...), sync)...)
	default:
		return [][]message{{newQuery(sql)}, data}
	}
}

// genFunctionCall generates a valid or invalid FunctionCall message.
func (s *generator) genFunctionCall() [][]message {
	arg := func(text string) string { return encodeInt32(len(text)) + text }
	call := func(oid int, format int, args ...string) message {
		body := encodeInt32(oid) + encodeInt16(1) + encodeInt16(format) + encodeInt16(len(args))
		return message{wire.FunctionCall, body + strings.Join(args, "") + encodeInt16(format)}
	}
	return singleStepList(pick(s, []message{
		call(177, 0, arg("2"), arg("3")),                       // int4pl
		call(177, 1, arg(encodeInt32(2)), arg(encodeInt32(3))), // int4pl in binary format
		call(154, 0, arg("1"), arg("0")),                       // int4div
		call(2311, 0, arg("abc")),                              // md5
		call(2311, 0, arg("abc"), arg("x")),                    // md5 with too many arguments
		call(177, 0, arg("2"), encodeInt32(-1)),                // NULL argument to a strict function
		call(177, 0, arg("two"), arg("3")),
		call(0, 0),
		{wire.FunctionCall, encodeInt32(177) + encodeInt16(0)},
	}))
}

// genMalformed generates a message that PostgreSQL rejects with an error or by closing the
// connection.
func (s *generator) genMalformed() [][]message {
	sync := message{wire.Sync, ""}
	m := pick(s, []message{
		{wire.Query, "select 1"},
		{wire.Query, "select 1\x00select 2\x00"},
		{wire.Query, "select '\xff\xfe'\x00"},
		{wire.Query, ""},
		{wire.Parse, "a\x00select 1"},
		{wire.Parse, "a\x00select 1\x00\x00\x05"},
		{wire.Parse, "\x00select '\xc3'\x00\x00\x00"},
		{wire.Parse, "\x00select 1; select 2\x00\x00\x00"},
		{wire.Parse, "\x00select 1\x00\x00\x00more"},
		{wire.Bind, "\x00\x00\x00\x02\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00"},
		{wire.Bind, "\x00\x00\x00\x00\x00\x01\xff\xff\xff\xf0\x00\x00"},
		{wire.Bind, "\x00\x00\x00\x01\x00\x07\x00\x01\x00\x00\x00\x011\x00\x00"},
		{wire.Bind, "\x00a"},
		{wire.Describe, "X\x00"},
		{wire.Describe, "S"},
		{wire.Describe, ""},
		{wire.Close, "X\x00"},
		{wire.Close, "Pa\x00b"},
		{wire.Execute, "\x00"},
		{wire.Execute, "nope\x00\x00\x00\x00\x00"},
		{wire.Sync, "x"},
		{wire.Flush, "x"},
		{'?', ""},
		{'p', "secret\x00"},
	})
	switch m.typ {
	case wire.Query, wire.Sync, '?', 'p':
		return singleStepList(m)
	}
	return singleStepList(m, sync)
}
