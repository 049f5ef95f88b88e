// Package handover defines the take-over protocol and its transport.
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

// Message is one of a Link's.
type Message struct {
	Kind  byte
	Body  []byte
	Files []int // descriptors: the receiver's to close, and the sender's
}

// CloseFiles closes the files of a message received that nobody wants.
func (m *Message) CloseFiles() {
	for _, fd := range m.Files {
		unix.Close(fd)
	}
	m.Files = nil
}

const (
	headerLen = 6        // kind, number of files, length of the body
	maxFiles  = 64       // the kernel takes more (SCM_MAX_FD), but nobody has so many listeners
	maxBody   = 16 << 20 // of a session with everything that it has prepared
)

// Link is one end of a conversation between two processes.
type Link struct {
	PeerPID int // the other process
	conn    *net.UnixConn
	mu      sync.Mutex // held by who sends
}

// Send sends a message, after those that others are sending. It returns once the message is
// with the kernel, which keeps it for the other side even if this process ends.
func (l *Link) Send(m Message) error {
	if len(m.Body) > maxBody || len(m.Files) > maxFiles {
		return fmt.Errorf("a message of %d bytes and %d files is too long", len(m.Body), len(m.Files))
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
	if err == nil && n < headerLen { // the files have gone with the first byte
		_, err = l.conn.Write(head[n:])
	}
	if err == nil && len(m.Body) > 0 {
		_, err = l.conn.Write(m.Body)
	}
	return err
}

// Receive waits for the next message. One goroutine at a time may call it. io.EOF says that the
// other side has ended, and that all it has sent was received.
func (l *Link) Receive() (m Message, err error) {
	defer func() {
		if err != nil {
			m.CloseFiles()
		}
	}()
	// Files come with the bytes that they were sent with, and are lost unless these are read
	// in this way. So nothing is read ahead.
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
		return m, fmt.Errorf("the files of a message did not come: too many are open")
	}
	if _, err := io.ReadFull(l.conn, head[n:]); err != nil {
		return m, err
	}
	size := binary.BigEndian.Uint32(head[2:])
	if m.Kind = head[0]; int(head[1]) != len(m.Files) || size > maxBody {
		return m, fmt.Errorf("a message with %d files of %d, and %d bytes", len(m.Files), head[1], size)
	}
	m.Body = make([]byte, size)
	_, err = io.ReadFull(l.conn, m.Body)
	return m, err
}

// SetReadTimeout has Receive fail when nothing comes for so long from now on; 0: it waits for ever.
func (l *Link) SetReadTimeout(timeout time.Duration) {
	deadline := time.Time{}
	if timeout > 0 {
		deadline = time.Now().Add(timeout)
	}
	_ = l.conn.SetReadDeadline(deadline) // fails only once it is closed, as Receive does
}

// CloseRead lets the other side say nothing more. What it has sent by now is received yet, and it is
// told of an error for everything else.
func (l *Link) CloseRead() { _ = l.conn.CloseRead() }

// Close ends the conversation. A Receive that waits returns.
func (l *Link) Close() error { return l.conn.Close() }

// parseUnixRights returns the descriptors among what came beside a message.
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
