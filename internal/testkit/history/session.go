package history

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
)

// session is one client session. Its reads need to reflect only its own earlier writes and reads,
// not those of the session that it replaced.
type session struct {
	run    *run
	id     int
	rng    *rand.Rand
	client *client

	reader       bool     // the session does not write
	addresses    []string // addresses that the session moves between
	addressIndex int      // current index into addresses, modulo its length

	present   [ownRows + 1]bool // by Key.N: which own rows exist
	writes    int64             // number of attempted writes, which is also the last version used
	pairs     int               // write-and-read pairs started, including those of the sessions that this one replaced
	events    []Event           // events of the current write and its reads
	endReason string            // why the session ended early; empty if it did not
}

var (
	// errRefused ends the current write and its reads after a statement has definitely failed. The
	// server's error has already been counted.
	errRefused = errors.New("statement refused")
	// errSessionEnded ends a session whose connection is still open, because it is no longer known
	// what its reads must see.
	errSessionEnded = errors.New("session ended")
)

// readersPause is the delay between the operations of a session that only reads. Such sessions
// never wait for a commit, and would otherwise starve the writers of CPU.
const readersPause = 2 * time.Millisecond

// runWriteReadPairs repeats a write and its reads until Options.Pairs or Options.Duration is reached. It
// returns an error if the session ends earlier.
func (s *session) runWriteReadPairs(ctx context.Context) error {
	for s.run.canStartWriteReadPair(ctx, s.pairs, s.reader) {
		s.pairs++
		err := s.runWriteReadPair(s.run.pickProtocol(s.rng))
		if err == nil || err == errRefused {
			err = s.finishWriteReadPair()
		}
		if err == nil && s.run.options.Token != "" && s.pairs%s.run.options.MoveEvery == 0 {
			err = s.moveToNextAddress(ctx)
		}
		s.run.recordEvents(s.events)
		s.events = s.events[:0]
		if err != nil {
			s.endReason = cmp.Or(s.endReason, err.Error()) // for example, a ROLLBACK failed
			return err
		}
		time.Sleep(s.run.options.Pause)
		if s.reader {
			time.Sleep(readersPause)
		}
	}
	return nil
}

// finishWriteReadPair runs after a write and its reads, and rolls back any transaction that a failure has
// left open. Once in Options.NodeEvery calls, it also queries which node served the last read.
func (s *session) finishWriteReadPair() error {
	if s.client.status != 'I' {
		if _, err := s.exec(Query, s.newStatement(rollback)); err != nil {
			return err
		}
	}
	query, every := s.run.options.NodeQuery, s.run.options.NodeEvery
	if query == "" || s.pairs%every != 0 {
		return nil
	}
	responses, err := s.client.roundTrip(request{statements: []statement{{sql: query}}})
	switch {
	case err != nil:
		s.run.countConnError(err)
		return err
	case responses[0].err != nil:
		s.run.countServerError(responses[0].err)
	case len(responses[0].results) > 0 && len(responses[0].results[0].rows) > 0:
		node := responses[0].results[0].rows[0][0]
		s.run.countServedBy(node)
		if last := len(s.events) - 1; last >= 0 && s.events[last].Kind == Read {
			s.events[last].Node = node
		}
	}
	return nil
}

// moveToNextAddress continues the session on a connection to the next address. It passes the
// session token either as a startup parameter or with SET.
func (s *session) moveToNextAddress(ctx context.Context) error {
	o := s.run.options
	shown, err := s.exec(Query, statement{sql: "SHOW " + o.Token})
	if err != nil {
		return err
	}
	token, inStartup := shown.rows[0][0], s.rng.IntN(2) == 0
	if o.Params = maps.Clone(o.Params); inStartup {
		if o.Params == nil {
			o.Params = make(map[string]string)
		}
		o.Params[o.Token] = token
	}
	s.addressIndex++
	c, err := connect(ctx, o, s.addresses[s.addressIndex%len(s.addresses)])
	if err != nil {
		s.run.countConnError(err)
		s.endReason = connErrorCode(err)
		return err
	}
	s.client.close()
	s.client = c
	if inStartup {
		return nil
	}
	if _, err = s.exec(Query, statement{sql: "SET " + o.Token + " = '" + token + "'"}); err == errRefused {
		// without the token, the new connection does not know what the session has written and read
		err, s.endReason = errSessionEnded, "token refused"
	}
	return err
}

// sendRequests sends requests in one round trip and counts their errors. An error means that the
// session has ended; the returned responses are valid even then.
func (s *session) sendRequests(requests ...request) ([]response, error) {
	responses, err := s.client.roundTrip(requests...)
	if err != nil {
		s.run.countConnError(err)
		s.endReason = connErrorCode(err)
	}
	for i, a := range responses {
		if a.err != nil {
			s.run.countServerError(a.err)
			if slices.Contains(s.run.options.EndsSession, a.err.Code) {
				s.endReason = a.err.Code
				return responses[:i+1], errSessionEnded // later responses need not reflect the lost writes
			}
			if isOutcomeUnknown(a.err) {
				err, s.endReason = errSessionEnded, a.err.Code
			}
		} else if why := describeMismatch(requests[i], a); why != "" {
			s.run.countError("garbled answer", why)
			return responses[:i], errSessionEnded
		}
	}
	return responses, err
}

// exec runs one statement. It returns the result, errRefused, or an error that ends the session.
func (s *session) exec(mode SendMode, st statement) (result, error) {
	responses, err := s.sendRequests(request{mode: mode, statements: []statement{st}})
	switch {
	case err != nil:
		return result{}, err
	case responses[0].err != nil:
		return result{}, errRefused
	}
	return responses[0].results[0], nil
}

// writeRow writes the row k in autocommit mode and records the write.
func (s *session) writeRow(p Protocol, mode SendMode, k Key) error {
	w := s.planWrite(p, mode, k)
	responses, err := s.sendRequests(request{mode: mode, statements: []statement{s.writeStatement(w)}})
	outcome := outcomeOf(responses, 0)
	if outcome == Acked && !s.tookEffect(&w, responses[0].results[0]) {
		outcome = Failed
	}
	s.recordWrites(outcome, w)
	if err == nil && outcome == Failed {
		err = errRefused
	}
	return err
}

// readRow reads the row k, or a range of rows that includes k, and records the read.
func (s *session) readRow(p Protocol, mode SendMode, k Key) error {
	return s.readRowSince(s.run.now(), p, mode, k)
}

// readRowSince is like readRow, for a read in a transaction that began at the given time. The read
// may show data as old as that time.
func (s *session) readRowSince(start time.Duration, p Protocol, mode SendMode, k Key) error {
	e := Event{Protocol: p, Mode: mode, Key: k, Start: start}
	r, err := s.exec(mode, s.readStatement(k))
	if err != nil {
		return err
	}
	return s.recordRead(e, r)
}

// tookEffect reports whether the write w affected a row, and stores the new version of a shared row
// in w. A write that finds no row is recorded as a read that found the row absent.
func (s *session) tookEffect(w *Event, r result) bool {
	if pgconn.NewCommandTag(r.tag).RowsAffected() == 0 {
		missed := *w
		missed.Kind, missed.Version, missed.WriteID, missed.Absent = Read, 0, WriteID{}, true
		missed.End, missed.Address = s.run.now(), s.client.address
		s.events = append(s.events, missed)
		return false
	}
	if w.Kind == Increment {
		w.Version, _ = strconv.ParseInt(r.rows[0][0], 10, 64)
	}
	return true
}

// recordWrites records writes that have the same outcome.
func (s *session) recordWrites(outcome Outcome, writes ...Event) {
	for _, w := range writes {
		w.Outcome, w.End, w.Address = outcome, s.run.now(), s.client.address
		if outcome == Acked && w.Token == "" {
			w.Token = s.client.params[s.run.options.Token]
		}
		s.events = append(s.events, w)
		if outcome == Acked && w.Key.Owner != 0 {
			s.present[w.Key.N] = !w.Absent
		}
	}
}

// recordRead records a read event for every row in the result r. If the requested row e.Key is not
// among them, it records that this row was found absent.
func (s *session) recordRead(e Event, r result) error {
	e.Session, e.Kind, e.End, e.Address = s.id, Read, s.run.now(), s.client.address
	foundKey := false
	for _, row := range r.rows {
		numbers, err := parseRow(row)
		found := e
		switch {
		case err == nil && e.Key.Owner != 0 && len(numbers) == 3:
			found.Key = Key{Owner: int(numbers[0]), N: int(numbers[1])}
			found.Version = numbers[2]
		case err == nil && e.Key.Owner == 0 && len(numbers) == 4:
			found.Key.N, found.Version = int(numbers[0]), numbers[1]
			found.WriteID = WriteID{Session: int(numbers[2]), N: numbers[3]}
		default:
			s.run.countError("garbled answer", fmt.Sprintf("session %d read %v and got %q", s.id, e.Key, row))
			return errSessionEnded
		}
		foundKey = foundKey || found.Key == e.Key
		s.events = append(s.events, found)
	}
	if !foundKey {
		e.Absent = true
		s.events = append(s.events, e)
	}
	return nil
}

func parseRow(row []string) ([]int64, error) {
	numbers := make([]int64, len(row))
	for i, text := range row {
		v, err := strconv.ParseInt(text, 10, 64)
		if err != nil {
			return nil, err
		}
		numbers[i] = v
	}
	return numbers, nil
}

// outcomeOf returns the outcome of the write that was request i of a round trip.
func outcomeOf(responses []response, i int) Outcome {
	switch {
	case i >= len(responses):
		return Unknown
	case responses[i].err == nil:
		return Acked
	case isOutcomeUnknown(responses[i].err):
		return Unknown
	default:
		return Failed
	}
}

// isOutcomeUnknown reports whether an error leaves the statement's outcome unknown. Class 08
// includes 08007 transaction_resolution_unknown, and 40003 is statement_completion_unknown
// ("PostgreSQL Error Codes" in the manual).
func isOutcomeUnknown(err *pgconn.PgError) bool {
	return strings.HasPrefix(err.Code, "08") || err.Code == "40003"
}

// describeMismatch describes how a successful response differs from what its request should return,
// as when a proxy delivers another session's response. It returns "" if the response matches.
func describeMismatch(r request, a response) string {
	if len(a.results) != len(r.statements) {
		return fmt.Sprintf("%d results for %q", len(a.results), r.text())
	}
	for i, s := range r.statements {
		verb, _, _ := strings.Cut(s.sql, " ")
		tag := a.results[i].tag
		if !strings.HasPrefix(tag, verb) && (verb != "COMMIT" || tag != "ROLLBACK") {
			return fmt.Sprintf("tag %q for %q", tag, s.sql)
		}
	}
	return ""
}
