// Package lsn parses, prints and compares WAL positions.
//
// An LSN is a byte offset in the write-ahead log (WAL), and is meaningful only within one timeline
// history. Position adds the timeline to an LSN, and Token adds the system identifier to a
// Position. History records where each ancestor timeline ended, so that positions on different
// timelines can be compared.
//
// All types are plain values, and the package does no I/O.
package lsn

import (
	"errors"
	"fmt"
	"strconv"
	"strings"
)

// LSN is a log sequence number: a byte offset in the WAL.
type LSN uint64

// String prints l as PostgreSQL prints a pg_lsn: two hexadecimal halves.
func (l LSN) String() string {
	return string(l.Append(nil))
}

// Append appends the text of l to dst and returns the longer slice.
func (l LSN) Append(dst []byte) []byte {
	dst = appendHex(dst, uint32(l>>32))
	dst = append(dst, '/')
	return appendHex(dst, uint32(l))
}

// appendHex prints v in upper case, as PostgreSQL's %X does.
func appendHex(dst []byte, v uint32) []byte {
	const digits = "0123456789ABCDEF"
	var buf [8]byte
	i := len(buf)
	for {
		i--
		buf[i] = digits[v&15]
		if v >>= 4; v == 0 {
			return append(dst, buf[i:]...)
		}
	}
}

// Parse reads the text form of a pg_lsn, such as 16/B374D848.
func Parse(s string) (LSN, error) {
	hi, lo, ok := strings.Cut(s, "/")
	if !ok {
		return 0, fmt.Errorf("lsn %q: expected two hexadecimal numbers separated by a slash", s)
	}
	h, err := parseHex(hi)
	if err != nil {
		return 0, fmt.Errorf("lsn %q: %w", s, err)
	}
	l, err := parseHex(lo)
	if err != nil {
		return 0, fmt.Errorf("lsn %q: %w", s, err)
	}
	return LSN(h)<<32 | LSN(l), nil
}

// parseHex parses 1 to 8 hexadecimal digits. It rejects signs, underscores and prefixes.
func parseHex(s string) (uint32, error) {
	if len(s) == 0 || len(s) > 8 {
		return 0, errors.New("expected 1 to 8 hexadecimal digits")
	}
	v, err := strconv.ParseUint(s, 16, 32)
	if err != nil || s[0] == '+' {
		return 0, errors.New("expected 1 to 8 hexadecimal digits")
	}
	return uint32(v), nil
}

// blockSize is XLOG_BLCKSZ, a build option of the server (SHOW wal_block_size). Package lagwatch
// refuses a server with another value.
const blockSize = 8192

// Sizes of the page headers that XLogBytePosToRecPtr adds at a page start
// (access/xlog_internal.h).
const (
	longHeader  = 40
	shortHeader = 24
)

// Normalize converts a result of pg_current_wal_insert_lsn() to the LSN that replay reports for the
// same byte. segment is wal_segment_size in bytes.
//
// When the last record ends exactly at a page boundary, the insert LSN already points after the
// next page's header, but replay stays before that header until more WAL is written. A wait for
// such an LSN would stall on an idle leader. XLogBytePosToRecPtr and XLogBytePosToEndRecPtr
// (access/transam/xlog.c) differ only in this case, and no record can end at the end of a page
// header, so the conversion loses no information.
func Normalize(l LSN, segment uint64) LSN {
	if segment == 0 {
		return l
	}
	in := uint64(l) % segment
	if in == longHeader {
		return l - longHeader
	}
	if uint64(l)%blockSize == shortHeader && in > blockSize {
		return l - shortHeader
	}
	return l
}

// Position is an LSN on a specific timeline.
type Position struct {
	Timeline uint32
	LSN      LSN
}

// String prints p as timeline:lsn.
func (p Position) String() string {
	return string(p.appendText(nil))
}

func (p Position) appendText(dst []byte) []byte {
	dst = strconv.AppendUint(dst, uint64(p.Timeline), 10)
	dst = append(dst, ':')
	return p.LSN.Append(dst)
}

// IsZero reports whether p is the zero Position, which every node covers.
func (p Position) IsZero() bool { return p == Position{} }

// Later returns the later of two positions on one history; a node that has applied the result has
// applied both. The LSN decides, even across timelines, because a follower that already receives
// timeline 2 may still be replaying WAL inherited from timeline 1.
func Later(a, b Position) Position {
	if b.LSN > a.LSN || (b.LSN == a.LSN && b.Timeline > a.Timeline) {
		return b
	}
	return a
}

// Token is a session token: a Position together with the system identifier. A client may pass it to
// another connection or another proxy.
type Token struct {
	System uint64
	Position
}

// String prints t as system:timeline:lsn, in characters that need no quoting in
// a header or a cookie.
func (t Token) String() string {
	return string(t.Append(nil))
}

// Append appends the text of t to dst. It appends nothing for the zero token.
func (t Token) Append(dst []byte) []byte {
	if t == (Token{}) {
		return dst
	}
	dst = strconv.AppendUint(dst, t.System, 10)
	dst = append(dst, ':')
	return t.appendText(dst)
}

// ParseToken parses the format of Token.String. The empty string is the zero token.
func ParseToken(s string) (Token, error) {
	if s == "" {
		return Token{}, nil
	}
	parts := strings.Split(s, ":")
	if len(parts) != 3 {
		return Token{}, fmt.Errorf("token %q: expected system:timeline:lsn", s)
	}
	system, err := parseDecimal(parts[0], 64)
	if err != nil {
		return Token{}, fmt.Errorf("token %q: system identifier: %w", s, err)
	}
	timeline, err := parseDecimal(parts[1], 32)
	if err != nil {
		return Token{}, fmt.Errorf("token %q: timeline: %w", s, err)
	}
	l, err := Parse(parts[2])
	if err != nil {
		return Token{}, fmt.Errorf("token %q: %w", s, err)
	}
	return Token{System: system, Position: Position{Timeline: uint32(timeline), LSN: l}}, nil
}

func parseDecimal(s string, bits int) (uint64, error) {
	v, err := strconv.ParseUint(s, 10, bits)
	if err != nil || s[0] == '+' || v == 0 {
		return 0, errors.New("expected a positive decimal number")
	}
	return v, nil
}
