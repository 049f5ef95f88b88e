package session

import (
	"strconv"
	"strings"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/wire"
)

// preamble begins a transaction by the extended protocol. If that fails the server
// skips all that follows, and if one of the queries behind it fails, what follows
// them meets a failed transaction: so a statement never runs with settings that
// are not the session's. The level keeps a default from asking for more.
var preamble = appendRun(nil, "BEGIN ISOLATION LEVEL READ COMMITTED")

// appendRun appends what prepares and executes sql, without a Sync.
func appendRun(b []byte, sql string) []byte {
	b = wire.AppendParse(b, "", append([]byte(sql), 0, 0, 0))
	b = append(wire.AppendBindHead(b, nil, "", 6), 0, 0, 0, 0, 0, 0)
	return append(b, wire.Execute, 0, 0, 0, 9, 0, 0, 0, 0, 0)
}

// expectRun notes that the answers to it are due.
func (s *session) expectRun() {
	s.cycle.insert(step{typ: wire.Parse, purpose: purposeSyncSettings, fills: true, slot: backend.Unknown})
	s.cycle.insert(step{typ: wire.Bind, purpose: purposeSyncSettings})
	s.cycle.insert(step{typ: wire.Execute, purpose: purposeSyncSettings})
}

// sendPrelude sends what brings the connection in line; text: a Query follows at once.
func (s *session) sendPrelude(text bool) {
	p, c := s.prelude, &s.cycle
	s.prelude = nil
	switch {
	case p.Light && !c.ours && !c.open && !c.inReadOnlyBlock && s.status == wire.Idle && reads(c.class.Kind) && !(text && s.staysOpen()):
		s.sendInside(p.Commands)
	case p.Renames():
		s.up = wire.AppendQuery(s.up, p.Commands[0])
		c.insert(step{typ: wire.Query, purpose: purposeSetApplicationName})
	default:
		s.up = append(s.up, preamble...)
		s.expectRun()
		for _, sql := range p.Queries() {
			s.up = wire.AppendQuery(s.up, sql)
			c.insert(step{typ: wire.Query, purpose: purposeSyncSettings})
		}
	}
}

// staysOpen reports whether the server leaves a transaction open that nobody has begun, when a Query
// with one statement comes behind an Execute without a Sync between them. PostgreSQL does from 18 on.
func (s *session) staysOpen() bool {
	major, _, _ := strings.Cut(s.conn.Params["server_version"], ".")
	n, err := strconv.Atoi(major)
	return err != nil || n >= 18 // 19beta1 is no number
}

// sendInside sends commands into the transaction of the read that follows, which saves a
// transaction and an answer. If one fails, the server skips the read.
func (s *session) sendInside(commands []string) {
	for _, sql := range commands {
		s.up = appendRun(s.up, sql)
		s.expectRun()
	}
	s.cycle.steps[len(s.cycle.steps)-1].purpose = purposeEndSyncSettings
	s.cycle.inside = true
}

// unalign notes that the connection is set as it was before: the transaction that brought it in
// line has failed.
func (s *session) unalign() {
	if s.cycle.inside {
		s.conn.Settings, s.conn.Set = nil, s.cycle.formerly
		s.cycle.inside = false
	}
}

// misfitError says that a connection could not be brought in line, and in the
// server's words why.
type misfitError struct{ cause *wire.Error }

func (e *misfitError) Error() string { return "settings not taken over: " + e.cause.Message }
