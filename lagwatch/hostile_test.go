package lagwatch

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"io"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// corrupter replaces one server message on each of the watcher's connections with other bytes.
type corrupter struct {
	replacement atomic.Pointer[[]byte] // if nil, messages pass unchanged
	rowsOnly    bool                   // replace only DataRow messages
	skip        atomic.Int32           // number of eligible messages to pass before replacing one
	injected    atomic.Int32
}

func (l *corrupter) newMeddler([]byte) pgtest.Meddler {
	left := l.skip.Load()
	return func(proxy io.Writer, msg []byte) (spoilt bool, err error) {
		text := l.replacement.Load()
		if text == nil || l.rowsOnly && msg[0] != 'D' {
			_, err = proxy.Write(msg)
			return false, err
		}
		if left--; left >= 0 {
			_, err = proxy.Write(msg)
			return false, err
		}
		l.injected.Add(1)
		_, err = proxy.Write(*text)
		return true, err
	}
}

// checkRecovery injects each of texts at each of the first places message offsets. It checks that
// the watcher survives, and recovers once the corruption stops.
func (l *corrupter) checkRecovery(t *testing.T, texts [][]byte, places int32) {
	c := pgtest.Start(t, pgcluster.Options{Followers: 1})
	leader := pgtest.NewSpoiler(t, c.Nodes()[0].Addr(), l.newMeddler)
	follower := pgtest.NewSpoiler(t, c.Nodes()[1].Addr(), l.newMeddler)
	o := Options{Interval: time.Millisecond, Timeout: time.Second}
	w := startWatcherAt(t, o, leader.Addr(), follower.Addr())
	w.awaitStates("leader 0: usable usable")
	for i, text := range texts {
		for place := range places {
			l.skip.Store(place)
			l.injected.Store(0)
			l.replacement.Store(&text)
			pgtest.Eventually(t, fmt.Sprintf("corruption %d is injected at message %d", i, place), func() bool { return l.injected.Load() > 2 })
			l.replacement.Store(nil)
			w.awaitStates("leader 0: usable usable")
		}
	}
}

// TestHostileRows injects rows with wrong column counts, wrong types and nulls, and repeated rows.
func TestHostileRows(t *testing.T) {
	pgtest.Long(t)
	var texts [][]byte
	for _, n := range []int{0, 1, 3, 4, 7, 8, 500} {
		for _, value := range [][]byte{nil, {}, []byte("0"), []byte("99999999999999999999999"), make([]byte, 8), bytes.Repeat([]byte{0xff}, 8), []byte("NaN")} {
			row := &pgproto3.DataRow{Values: make([][]byte, n)}
			for i := range row.Values {
				row.Values[i] = value
			}
			b, err := row.Encode(nil)
			must(t, err)
			texts = append(texts, b)
		}
	}
	for i, text := range texts { // repeat every seventh row three times
		if i%7 == 0 {
			texts[i] = bytes.Repeat(text, 3)
		}
	}
	(&corrupter{rowsOnly: true}).checkRecovery(t, texts, 3)
}

// TestHostileMessages injects malformed, unexpected and truncated protocol messages.
func TestHostileMessages(t *testing.T) {
	pgtest.Long(t)
	texts := [][]byte{nil, []byte("HTTP/1.1 400 Bad Request\r\n\r\n"), make([]byte, 64), bytes.Repeat([]byte{0xff}, 64)}
	for _, typ := range "ZDTECS1232nRKAV" {
		for _, size := range []uint32{3, 4, 100, 1<<31 - 1} {
			texts = append(texts, binary.BigEndian.AppendUint32([]byte{byte(typ)}, size))
		}
	}
	flood, err := (&pgproto3.ParameterStatus{Name: "x", Value: "y"}).Encode(nil)
	must(t, err)
	texts = append(texts, bytes.Repeat(flood, 1<<17))
	(&corrupter{}).checkRecovery(t, texts, 2)
}
