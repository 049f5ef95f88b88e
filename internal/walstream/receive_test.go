package walstream

import (
	"bytes"
	"encoding/binary"
	"io"
	"log/slog"
	"net"
	"testing"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/wal"
	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

func frame(kind byte, body []byte) []byte {
	return append(binary.BigEndian.AppendUint32([]byte{kind}, uint32(4+len(body))), body...)
}

// FuzzMessages checks that any input ends with an error, and that no reply has a flushed or applied position.
func FuzzMessages(f *testing.F) {
	const start = 1 << 24
	keepalive := append(append([]byte{'k'}, make([]byte, 16)...), 1)
	data := append(binary.BigEndian.AppendUint64([]byte{'w'}, start), make([]byte, 100)...)
	f.Add(bytes.Join([][]byte{frame('W', nil), frame('d', keepalive), frame('d', data)}, nil))
	f.Add(frame('E', []byte("SFATAL\x00C57P01\x00\x00")))
	f.Add([]byte("d\xff\xff\xff\xff"))
	f.Fuzz(func(t *testing.T, input []byte) {
		decoder, err := wal.NewDecoder(wal.Config{Start: start, SegmentSize: 1 << 24, BlockSize: 8192})
		pgtest.Must(t, err)
		var replies bytes.Buffer
		r := New(Options{Log: slog.New(slog.DiscardHandler)}).newReceiver(decoder, &replies, lsn.Position{Timeline: 1, LSN: start})
		if r.readMessages(bytes.NewReader(input)) == nil {
			t.Error("no error at the end of the input")
		}
		for replies.Len() > 0 {
			if status := replies.Next(messageHeader + statusLength)[messageHeader:]; !bytes.Equal(status[9:25], make([]byte, 16)) {
				t.Errorf("status % x", status)
			}
		}
	})
}

// TestReadsInBatchesWithoutReaders sends a byte every millisecond, and counts the reads that receive them.
func TestReadsInBatchesWithoutReaders(t *testing.T) {
	const packets = 200
	countReads := func(readers bool) (reads int) {
		listener, err := net.Listen("tcp", "127.0.0.1:0")
		pgtest.Must(t, err)
		defer listener.Close()
		out, err := net.Dial("tcp", listener.Addr().String())
		pgtest.Must(t, err)
		in, err := listener.Accept()
		pgtest.Must(t, err)
		defer in.Close()
		go func() {
			defer out.Close()
			for range packets {
				_, _ = out.Write([]byte{0})
				time.Sleep(time.Millisecond)
			}
		}()
		s := New(Options{})
		r := &batchingReader{pace: &s.pace, conn: in, socket: in, timeout: time.Minute}
		for ; ; reads++ {
			if readers {
				s.RecordDependentRead()
			}
			if _, err := r.Read(make([]byte, packets)); err == io.EOF {
				return reads
			}
		}
	}
	// A busy machine can distort one attempt.
	pgtest.Eventually(t, "batches take far fewer reads", func() bool { return countReads(false) < countReads(true)/3 })
}
