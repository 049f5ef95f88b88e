package walstream

import (
	"bufio"
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/lsnproxy/lsnproxy/internal/wal"
	"github.com/lsnproxy/lsnproxy/lsn"
)

// The messages are described under "Streaming Replication Protocol" in PostgreSQL's manual.
const (
	messageHeader   = 5
	xlogDataHeader  = 25 // 'w', start, end of the server's WAL, time
	keepaliveLength = 18 // 'k', end of the server's WAL, time, reply requested
	statusLength    = 34 // 'r', written, flushed, applied, time, reply requested

	// bufferSize is the limit for one message. A WAL sender sends at most 16 pages at a time.
	bufferSize = 256 << 10
)

// walReceiver decodes the messages of one connection.
type walReceiver struct {
	stream  *Stream
	decoder *wal.Decoder
	out     io.Writer
	start   lsn.Position
	next    lsn.LSN // LSN of the next expected byte of WAL
	started bool    // the tracker has been started
	record  func(*wal.Commit)
}

// receiveWAL starts replication and decodes WAL until an error occurs or ctx ends.
func (s *Stream) receiveWAL(ctx context.Context, c *replicationConn) error {
	decoder, err := wal.NewDecoder(c.config)
	if err != nil {
		return err
	}
	r := s.newReceiver(decoder, c.Conn, lsn.Position{Timeline: c.timeline, LSN: c.config.Start})
	defer r.stop()
	stop := context.AfterFunc(ctx, func() { _ = c.Socket.Close() })
	defer stop()
	c.Frontend.Send(&pgproto3.Query{String: fmt.Sprintf("START_REPLICATION PHYSICAL %s TIMELINE %d", r.next, c.number)})
	if err := c.Frontend.Flush(); err != nil {
		return err
	}
	// The leader sends a keepalive message after half its timeout, so a longer silence means a dead connection.
	return r.readMessages(&batchingReader{pace: &s.pace, conn: c.Conn.Conn, socket: c.Socket, timeout: s.limits.senderTimeout + time.Second})
}

func (s *Stream) newReceiver(decoder *wal.Decoder, out io.Writer, start lsn.Position) *walReceiver {
	r := &walReceiver{stream: s, decoder: decoder, out: out, start: start, next: start.LSN}
	r.record = func(c *wal.Commit) {
		r.startTracker()
		if filter := s.filter.Load(); filter != nil {
			(*filter)(c)
		}
		s.tracker.Record(c)
	}
	return r
}

// startTracker starts the freshness tracker, at most once. Starting it invalidates all catalogs, so
// startTracker is called only after the WAL has proved to be readable.
func (r *walReceiver) startTracker() {
	if s := r.stream; !r.started {
		r.started = true
		s.received.Store(uint64(r.start.LSN))
		s.tracker.Start(r.start)
		s.starts.Add(1)
		s.setStatus(Status{State: Streaming})
	}
}

func (r *walReceiver) stop() {
	s := r.stream
	s.tracker.Stop()
	s.lagBytes.Store(0)
	s.waiters.wakeFinished(s)
}

func (r *walReceiver) readMessages(from io.Reader) error {
	in := bufio.NewReaderSize(from, bufferSize)
	for {
		header, err := in.Peek(messageHeader)
		if err != nil {
			return err
		}
		size := 1 + int(binary.BigEndian.Uint32(header[1:]))
		if size < messageHeader || size > bufferSize {
			return fmt.Errorf("replication message %q has the invalid length %d", header[0], size)
		}
		message, err := in.Peek(size)
		if err != nil {
			return err
		}
		if err := r.handleMessage(message[0], message[messageHeader:]); err != nil {
			return err
		}
		_, _ = in.Discard(size) // cannot fail: the message is buffered
	}
}

func (r *walReceiver) handleMessage(kind byte, body []byte) error {
	switch {
	case kind == 'd' && len(body) >= xlogDataHeader && body[0] == 'w':
		return r.decodeWALData(lsn.LSN(binary.BigEndian.Uint64(body[1:])), lsn.LSN(binary.BigEndian.Uint64(body[9:])), body[xlogDataHeader:])
	case kind == 'd' && len(body) == keepaliveLength && body[0] == 'k':
		// the leader may have no WAL to send yet, so a keepalive also counts as a successful start
		r.startTracker()
		if body[keepaliveLength-1] != 0 {
			return r.sendStandbyStatusUpdate(false)
		}
		return nil
	case kind == 'W': // CopyBothResponse
		return r.sendStandbyStatusUpdate(true)
	case kind == 'N', kind == 'S':
		return nil
	case kind == 'E':
		var refusal pgproto3.ErrorResponse
		if err := refusal.Decode(body); err != nil {
			return err
		}
		return pgconn.ErrorResponseToPgError(&refusal)
	case kind == 'c', kind == 'C', kind == 'T': // the end of the timeline, or a shutdown
		return errEnded
	}
	return fmt.Errorf("unexpected replication message %q of %d bytes", kind, len(body))
}

// decodeWALData decodes a chunk of WAL. The two LSN arguments are the start of the chunk, and the leader's
// flush LSN when it sent the chunk.
func (r *walReceiver) decodeWALData(from, flushed lsn.LSN, data []byte) error {
	s := r.stream
	if from != r.next {
		return fmt.Errorf("the leader sent WAL from %s instead of %s", from, r.next)
	}
	if err := r.decoder.Write(data, r.record); err != nil {
		return err
	}
	r.startTracker()
	r.next += lsn.LSN(len(data))
	s.tracker.Advance(r.decoder.Position())
	s.received.Store(uint64(r.next))
	s.waiters.wakeFinished(s)

	behind := uint64(max(flushed, r.next) - r.next)
	s.bytes.Add(uint64(len(data)))
	if s.lagBytes.Store(behind); behind > s.limits.maxBehind {
		return errFarBehind
	}
	return nil
}

// sendStandbyStatusUpdate reports the written position, which a WAL sender needs before it lets the leader shut down. The flushed
// and applied positions stay invalid: that keeps the stream from counting as a synchronous standby.
func (r *walReceiver) sendStandbyStatusUpdate(requestReply bool) error {
	const postgresEpoch = 946_684_800_000_000 // 2000-01-01 in Unix microseconds
	message := make([]byte, messageHeader+statusLength)
	message[0] = 'd'
	binary.BigEndian.PutUint32(message[1:], 4+statusLength)
	status := message[messageHeader:]
	status[0] = 'r'
	binary.BigEndian.PutUint64(status[1:], uint64(r.next))
	binary.BigEndian.PutUint64(status[25:], uint64(time.Now().UnixMicro()-postgresEpoch))
	if requestReply {
		status[33] = 1
	}
	_, err := r.out.Write(message)
	return err
}
