package handover

import (
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

// Message is one message on a Link.
type Message struct {
	Kind  byte
	Body  []byte
	Files []int // file descriptors; sender and receiver each close their own copies
}

// CloseFiles closes the file descriptors of a received message that the caller does not use.
func (m *Message) CloseFiles() {
	for _, fd := range m.Files {
		unix.Close(fd)
	}
	m.Files = nil
}

const (
	headerLen = 6        // kind (1 byte), file count (1 byte), body length (4 bytes)
	maxFiles  = 64       // below the kernel's SCM_MAX_FD, and enough for all listeners
	maxBody   = 16 << 20 // enough for a session with all of its prepared statements
)

// Link is one end of a connection between two processes. Send is safe for concurrent use; only one
// goroutine may call Receive at a time.
type Link struct {
	PeerPID int // process ID of the other end
	conn    *net.UnixConn
	mu      sync.Mutex // serializes Send
}

// Send sends a message. Once Send has returned, the kernel delivers the message even if this
// process exits.
func (l *Link) Send(m Message) error {
	if len(m.Body) > maxBody || len(m.Files) > maxFiles {
		return fmt.Errorf("message with %d bytes and %d file descriptors is too large", len(m.Body), len(m.Files))
	}
	head := [headerLen]byte{m.Kind, byte(len(m.Files))}
	binary.BigEndian.PutUint32(head[2:], uint32(len(m.Body)))
	var rights []byte
	if len(m.Files) > 0 {
		rights = unix.UnixRights(m.Files...)
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	n, _, err := l.conn.WriteMsgUnix(head[:], rights, nil)
	if err == nil && n < headerLen { // the descriptors were sent with the first byte
		_, err = l.conn.Write(head[n:])
	}
	if err == nil && len(m.Body) > 0 {
		_, err = l.conn.Write(m.Body)
	}
	return err
}

// Receive waits for the next message. It returns io.EOF after the other side has closed the link
// and all of its messages were received.
func (l *Link) Receive() (m Message, err error) {
	defer func() {
		if err != nil {
			m.CloseFiles()
		}
	}()
	// Descriptors are attached to the header's bytes and are lost unless those bytes are read with
	// recvmsg. The link therefore never reads ahead.
	var head [headerLen]byte
	rights := make([]byte, unix.CmsgSpace(4*maxFiles))
	n, rn, flags, _, err := l.conn.ReadMsgUnix(head[:], rights)
	if rn > 0 {
		m.Files = parseUnixRights(rights[:rn])
	}
	switch {
	case err != nil:
		return m, err
	case n == 0:
		return m, io.EOF
	case flags&unix.MSG_CTRUNC != 0:
		return m, fmt.Errorf("could not receive file descriptors: too many open files")
	}
	if _, err := io.ReadFull(l.conn, head[n:]); err != nil {
		return m, err
	}
	size := binary.BigEndian.Uint32(head[2:])
	m.Kind = head[0]
	if int(head[1]) != len(m.Files) || size > maxBody {
		return m, fmt.Errorf("invalid message: received %d of %d file descriptors, body length %d", len(m.Files), head[1], size)
	}
	m.Body = make([]byte, size)
	_, err = io.ReadFull(l.conn, m.Body)
	return m, err
}

// SetReadTimeout makes Receive fail once timeout has passed from now. Zero removes the deadline.
func (l *Link) SetReadTimeout(timeout time.Duration) {
	deadline := time.Time{}
	if timeout > 0 {
		deadline = time.Now().Add(timeout)
	}
	_ = l.conn.SetReadDeadline(deadline) // fails only on a closed link, which Receive reports
}

// CloseRead makes further sends by the other side fail. Messages that it has already sent can still
// be received.
func (l *Link) CloseRead() { _ = l.conn.CloseRead() }

// Close closes the connection and unblocks a pending call of Receive.
func (l *Link) Close() error { return l.conn.Close() }

// parseUnixRights returns the file descriptors in a buffer of socket control messages.
func parseUnixRights(control []byte) (all []int) {
	messages, err := unix.ParseSocketControlMessage(control)
	if err != nil {
		return nil
	}
	for i := range messages {
		files, err := unix.ParseUnixRights(&messages[i])
		if err == nil {
			all = append(all, files...)
		}
	}
	return all
}
