package lex

import "bytes"

// AppendWithoutLiterals appends sql to dst with its plain literals removed, for use as a cache key. A zero byte,
// which sql cannot contain, replaces the digits of a number, and everything after the opening quote
// of a string. With standard_conforming_strings on, texts with the same result have the same tokens
// except for the values of those literals. From the first comment or unusual literal on, the text
// is copied unchanged. The appended text is no longer than sql. The second result is the offset of
// the first removed literal, or len(sql).
func AppendWithoutLiterals(dst, sql []byte) (shape []byte, first int) {
	from, first := 0, len(sql)
	for i := 0; i < len(sql); {
		for i < len(sql) && classes[sql[i]]&cShape == 0 {
			i++
		}
		if i == len(sql) {
			break
		}
		next := i + 1
		within := i > 0 && classes[sql[i-1]]&cContinue != 0 // directly after a name, a parameter or a number
		switch c := sql[i]; {
		case classes[c]&cDigit != 0:
			for next < len(sql) && classes[sql[next]]&cDigit != 0 {
				next++
			}
			if within || next < len(sql) && classes[sql[next]]&cStart != 0 {
				i = next
				continue
			}
		case c == '\'':
			n := bytes.IndexByte(sql[next:], '\'')
			if within || n < 0 { // a prefix such as E changes the string's syntax
				return append(dst, sql[from:]...), first
			}
			i++
			next += n + 1
		case c == '"':
			n := bytes.IndexByte(sql[next:], '"')
			if n < 0 {
				return append(dst, sql[from:]...), first
			}
			i += n + 2
			continue
		case c == '$' && (next == len(sql) || classes[sql[next]]&cDigit == 0), // may begin a dollar-quoted string
			c == '-' && next < len(sql) && sql[next] == '-', c == '/' && next < len(sql) && sql[next] == '*':
			return append(dst, sql[from:]...), first
		default:
			i++
			continue
		}
		dst = append(append(dst, sql[from:i]...), 0)
		first = min(first, i)
		from, i = next, next
	}
	return append(dst, sql[from:]...), first
}
