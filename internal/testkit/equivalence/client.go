package equivalence

import (
	"bufio"
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/lsnproxy/lsnproxy/wire"
)

// responseTimeout is how long a client waits for an answer. It is no measure: whoever
// waits that long waits for something that does not come.
const responseTimeout = 30 * time.Second

// client is one session's connection.
type client struct {
	target     Target
	session    int
	conn       net.Conn // nil while there is none
	in         *bufio.Reader
	pending    pendingResponses
	normalizer normalizer

	sortsParameters bool // of parameters that are reported together
}

// runStep takes a step and returns what is heard until all has been answered, a line
// for each message.
func (c *client) runStep(step Step) (lines []string, err error) {
	messages := step.messages
	if messages[0].typ == eventType {
		c.target.Start(Event(messages[0].body))
		return nil, nil
	}
	if messages[0].typ == 0 {
		if lines, err = c.connect(messages[0]); err != nil || c.conn == nil {
			return lines, err
		}
		messages = messages[1:]
	} else if c.conn == nil {
		if lines, err = c.connect(newStartup(nil)); err != nil || c.conn == nil {
			return lines, err
		}
	}
	c.pending.add(messages)
	received, err := c.roundTrip(messages)
	if c.sortsParameters {
		sortParameters(received)
	}
	return append(lines, hoistNotifications(received, c.session)...), err
}

// newStartup makes the packet that begins a session, of postgres in its own database.
func newStartup(params []string) message { return newStartupAs("postgres", params) }

// newStartupAs is startup for any user.
func newStartupAs(user string, params []string) message {
	body := "\x00\x03\x00\x00user\x00" + user + "\x00database\x00postgres\x00"
	for _, p := range params {
		body += p + "\x00"
	}
	return message{0, body + "\x00"}
}

// initialWrite is what every session says first. It is a write, so that a session
// which reads what the one before it in its place has written has a position to
// wait for: without one, a new session may see an older state.
var initialWrite = message{wire.Query, "do $$begin end$$\x00"}

// connect begins a session; one that there is ends.
func (c *client) connect(start message) ([]string, error) {
	if c.conn != nil {
		if _, err := c.roundTrip([]message{{wire.Terminate, ""}}); err != nil {
			return nil, err
		}
	}
	conn, err := c.target.Dial()
	if err != nil {
		return nil, err
	}
	c.conn, c.in, c.normalizer = conn, bufio.NewReaderSize(conn, 64<<10), normalizer{login: true}
	c.pending = pendingResponses{messages: []message{{wire.Sync, ""}}} // its ReadyForQuery ends the login
	lines, err := c.roundTrip([]message{start})
	if err != nil {
		return lines, err
	}
	if c.conn == nil { // refused
		return slices.DeleteFunc(lines, func(l string) bool { return !strings.HasPrefix(l, "E ") }), nil
	}
	sortParameters(lines)
	c.sortsParameters = !slices.ContainsFunc(lines, sortedParamsVersion.MatchString)
	c.normalizer.login = false
	c.pending.add([]message{initialWrite})
	more, err := c.roundTrip([]message{initialWrite})
	return append(lines, more...), err
}

// sortedParamsVersion matches the versions that report changed parameters by the alphabet, as the proxy does
// with those that it has held back. Later ones report the last changed first.
var sortedParamsVersion = regexp.MustCompile(`^S "server_version\\x001[45]\.`)

// sortParameters sorts those that are reported in a row: the protocol says nothing of their order.
func sortParameters(lines []string) {
	first := 0
	for i, line := range lines {
		if !strings.HasPrefix(line, "S ") {
			slices.Sort(lines[first:i])
			first = i + 1
		}
	}
}

// roundTrip sends messages and reads until nothing is due, or the connection ends.
func (c *client) roundTrip(messages []message) (lines []string, err error) {
	var out []byte
	terminating := false
	for _, m := range messages {
		out = m.append(out)
		terminating = terminating || m.typ == wire.Terminate
	}
	_ = c.conn.SetDeadline(time.Now().Add(responseTimeout))
	written := make(chan struct{})
	go func() { // the other end may have to be read meanwhile; the deadline ends it, and it is waited for
		defer close(written)
		_, _ = c.conn.Write(out)
	}()
	for terminating || !c.pending.isComplete() {
		line, err := c.readMessage()
		if line != "" {
			lines = append(lines, line)
		}
		if err != nil {
			_ = c.conn.Close()
			<-written
			c.conn = nil
			if nerr, ok := err.(net.Error); ok && nerr.Timeout() {
				return lines, fmt.Errorf("nothing comes after %q", lines)
			}
			return append(lines, "the end"), nil
		}
	}
	<-written
	return lines, nil
}

// readMessage reads one message and tells it in a line, an empty one if it does not count.
func (c *client) readMessage() (string, error) {
	var head [wire.HeaderLen]byte
	if _, err := io.ReadFull(c.in, head[:]); err != nil {
		return "", err
	}
	size := binary.BigEndian.Uint32(head[1:])
	if size < 4 || size > wire.MaxMessage {
		return "", fmt.Errorf("a message of type %q and length %d", head[0], size)
	}
	body := make([]byte, size-4)
	if _, err := io.ReadFull(c.in, body); err != nil {
		return "", err
	}
	c.pending.observe(head[0])
	return c.normalizer.formatMessage(head[0], body), nil
}

// hoistNotifications puts the notifications of other sessions first. A server tells of them
// while it waits for a request or else at its end, whichever comes first, and
// that is a race on every server; those of the session itself have their place.
// A payload begins with the number of its sender.
func hoistNotifications(lines []string, session int) []string {
	foreign := func(line string) bool {
		return strings.HasPrefix(line, "A ") && !strings.Contains(line, fmt.Sprintf(`\x00from %d`, session))
	}
	slices.SortStableFunc(lines, func(a, b string) int {
		switch {
		case foreign(a) == foreign(b):
			return 0
		case foreign(a):
			return -1
		}
		return 1
	})
	return lines
}
