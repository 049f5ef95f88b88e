package session_test

import (
	"io"
	"log/slog"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// hostileFixture is a proxy under test that receives corrupt client input, and a bystander session
// that must keep working.
type hostileFixture struct {
	*proxy
	bystander *rawClient
}

func newHostileFixture(t testing.TB) hostileFixture {
	p := startProxy(t, sharedCluster(t), func(s *settings) {
		s.pool.Size = 4
		s.silence()
	})
	p.awaitFollowers(t, 2)
	return hostileFixture{p, p.dialRaw(t, nil)}
}

// silence discards all log output. Logs from a fuzz target are large and must not go to the
// enclosing test.
func (s *settings) silence() {
	log := slog.New(slog.DiscardHandler)
	s.session.Log, s.pool.Log, s.watch.Log = log, log, log
}

// checkStream logs in, sends data and disconnects. It checks that the proxy responds or closes the
// connection, does not panic, and still serves the bystander session.
func (h hostileFixture) checkStream(t testing.TB, data []byte) {
	t.Helper()
	r := h.dialRaw(t, map[string]string{"options": "-c statement_timeout=1s"})
	go func() { // exits at the latest when the connection is closed below
		_, _ = r.conn.Write(data)
		if tcp, ok := r.conn.(interface{ CloseWrite() error }); ok {
			_ = tcp.CloseWrite()
		}
	}()
	_ = r.conn.SetReadDeadline(time.Now().Add(20 * time.Second))
	if _, err := io.Copy(io.Discard, r.conn); isTimeout(err) {
		t.Fatalf("neither answered nor dropped: %q", data)
	}
	_ = r.conn.Close()
	h.bystander.t = t // the fuzzer passes a new t for each input
	h.bystander.expect(query("select 1"), "RowDescription", "DataRow 1", "CommandComplete SELECT 1", "ReadyForQuery I")
	if n := h.server.Stat().Panics; n > 0 {
		t.Fatalf("%d panics by %q", n, data)
	}
}

func isTimeout(err error) bool {
	e, ok := err.(interface{ Timeout() bool })
	return ok && e.Timeout()
}

// seedStreams returns client byte streams, mostly from the scripted conversations, for the tests to
// corrupt.
func seedStreams() (all [][]byte) {
	for _, turns := range conversations {
		var b []byte
		for _, turn := range turns {
			if said := turn.bytes(); len(said) < 4<<10 {
				b = append(b, said...)
			}
		}
		all = append(all, b)
	}
	slices.SortFunc(all, func(a, b []byte) int { return slices.Compare(a, b) })
	return append(all, wireBytes(&pgproto3.FunctionCall{Function: 1598}, sync), []byte("Q\x00\x00\x00\x04"), []byte("B\x7f\xff\xff\xff"))
}

// TestHostileClients sends client streams in which bytes are changed, deleted or duplicated.
func TestHostileClients(t *testing.T) {
	t.Parallel()
	checkCorruptStreams(t, rand.New(rand.NewPCG(3, 1)), pgtest.Size(50, 300))
}

func checkCorruptStreams(t *testing.T, rng *rand.Rand, times int) {
	h := newHostileFixture(t)
	all := seedStreams()
	for range times {
		h.checkStream(t, corruptStream(rng, all[rng.IntN(len(all))]))
	}
}

// corruptStream returns a copy of stream with one to four random changes.
func corruptStream(rng *rand.Rand, stream []byte) []byte {
	b := slices.Clone(stream)
	for range 1 + rng.IntN(4) {
		if len(b) < 2 {
			break
		}
		i := rng.IntN(len(b))
		j := i + rng.IntN(min(len(b)-i, 40))
		switch rng.IntN(4) {
		case 0:
			b[i] = byte(rng.Uint32())
		case 1:
			b[i] ^= 1 << rng.IntN(8)
		case 2:
			b = slices.Delete(b, i, j)
		default:
			b = slices.Insert(b, i, b[i:j]...)
		}
	}
	return b
}

// FuzzHostileClient searches for client input that makes the proxy panic, hang, or fail another
// session.
func FuzzHostileClient(f *testing.F) {
	for _, b := range seedStreams() {
		f.Add(b)
	}
	h := newHostileFixture(f)
	f.Fuzz(func(t *testing.T, data []byte) { h.checkStream(t, data) })
}
