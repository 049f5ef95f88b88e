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

// session is one connection's life: obligations begin and end with it.
type session struct {
	run    *run
	id     int
	rng    *rand.Rand
	client *client

	reader       bool     // it writes nothing
	addresses    []string // to move among
	addressIndex int      // among them, taken round and round

	present   [ownRows + 1]bool // by Key.N: which own rows exist
	writes    int64             // writes tried, and the version of the last one
	pairs     int               // begun, those of the sessions before it included
	events    []Event           // of the pair in hand
	endReason string            // why it is over, if it is
}

var (
	// errRefused ends a pair: a statement was answered by an error that left
	// no doubt. It has been counted.
	errRefused = errors.New("statement refused")
	// errSessionEnded ends a session whose connection stands, because what it may
	// expect from now on is not known.
	errSessionEnded = errors.New("session over")
)

// readersPause keeps those who need not wait for anything from taking the machine
// from those who write.
const readersPause = 2 * time.Millisecond

// runPairs carries pairs until the budget is spent. It returns an error if the
// session is over before.
func (s *session) runPairs(ctx context.Context) error {
	for s.run.canStartPair(ctx, s.pairs, s.reader) {
		s.pairs++
		err := s.runPair(s.run.pickProtocol(s.rng))
		if err == nil || err == errRefused {
			err = s.finishPair()
		}
		if err == nil && s.run.options.Token != "" && s.pairs%s.run.options.MoveEvery == 0 {
			err = s.moveToNextAddress(ctx)
		}
		s.run.recordEvents(s.events)
		s.events = s.events[:0]
		if err != nil {
			s.endReason = cmp.Or(s.endReason, err.Error()) // a ROLLBACK was refused, say
			return err
		}
		time.Sleep(s.run.options.Pause)
		if s.reader {
			time.Sleep(readersPause)
		}
	}
	return nil
}

// finishPair leaves the transaction that a refused pair may have left open, and now
// and then asks who served the last read.
func (s *session) finishPair() error {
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

// moveToNextAddress goes on at the next address, with all that the session has written and seen
// in its token: given when it connects, or set then.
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
		err, s.endReason = errSessionEnded, "token refused" // with nothing of its past
	}
	return err
}

// sendRequests sends requests in one flight. The answers that arrived count even when
// the session is over, which err says.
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
				return responses[:i+1], errSessionEnded // what comes behind it is of another past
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

// exec sends one statement and returns its result, errRefused or an error that
// ends the session.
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

// writeRow carries one autocommit write of the row k.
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

// readRow reads the row k, or a set of rows with k among them.
func (s *session) readRow(p Protocol, mode SendMode, k Key) error {
	return s.readRowSince(s.run.now(), p, mode, k)
}

// readRowSince is read, in a transaction that was begun at an instant: what it shows
// may be as old as that.
func (s *session) readRowSince(start time.Duration, p Protocol, mode SendMode, k Key) error {
	e := Event{Protocol: p, Mode: mode, Key: k, Start: start}
	r, err := s.exec(mode, s.readStatement(k))
	if err != nil {
		return err
	}
	return s.recordRead(e, r)
}

// tookEffect says whether the answer to w tells of a row touched, and takes
// from it what the write learnt. A write of a row that is not where the
// session left it is as good as a read that misses it.
func (s *session) tookEffect(w *Event, r result) bool {
	if pgconn.NewCommandTag(r.tag).RowsAffected() == 0 {
		missed := *w
		missed.Kind, missed.Version, missed.WriteID, missed.Absent = Read, 0, WriteID{}, true
		missed.End, missed.Through = s.run.now(), s.client.address
		s.events = append(s.events, missed)
		return false
	}
	if w.Kind == Bump {
		w.Version, _ = strconv.ParseInt(r.rows[0][0], 10, 64)
	}
	return true
}

// recordWrites records writes that share an outcome.
func (s *session) recordWrites(outcome Outcome, writes ...Event) {
	for _, w := range writes {
		w.Outcome, w.End, w.Through = outcome, s.run.now(), s.client.address
		if outcome == Acked && w.Token == "" {
			w.Token = s.client.params[s.run.options.Token]
		}
		s.events = append(s.events, w)
		if outcome == Acked && w.Key.Owner != 0 {
			s.present[w.Key.N] = !w.Absent
		}
	}
}

// recordRead records what a read found of the row e.Key and of every other row in the
// answer.
func (s *session) recordRead(e Event, r result) error {
	e.Session, e.Kind, e.End, e.Through = s.id, Read, s.run.now(), s.client.address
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

// outcomeOf is the outcome of a write that was the i-th request of a flight.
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

// isOutcomeUnknown reports whether an error leaves open what became of the statement:
// class 08 holds 08007 transaction_resolution_unknown, and 40003 is
// statement_completion_unknown ("PostgreSQL Error Codes" in the manual).
func isOutcomeUnknown(err *pgconn.PgError) bool {
	return strings.HasPrefix(err.Code, "08") || err.Code == "40003"
}

// describeMismatch says how an answer without error does not fit its request, as when a
// proxy hands a session the answer of another; "" if it fits.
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
