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

// responseTimeout is how long a client waits for a response. It detects a hang, and is not a
// latency limit.
const responseTimeout = 30 * time.Second

// client is one session's connection.
type client struct {
	target     Target
	session    int
	conn       net.Conn // nil while disconnected
	in         *bufio.Reader
	pending    pendingResponses
	normalizer normalizer

	sortsParameters bool // compare consecutive ParameterStatus messages in any order
}

// runStep sends the messages of a step, connecting first if necessary. It returns the complete
// response, with one line per message.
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
	return append(lines, moveNotificationsFirst(received, c.session)...), err
}

// newStartup returns a startup packet for the user postgres and the database postgres.
func newStartup(params []string) message { return newStartupAs("postgres", params) }

// newStartupAs is like newStartup for the given user.
func newStartupAs(user string, params []string) message {
	body := "\x00\x03\x00\x00user\x00" + user + "\x00database\x00postgres\x00"
	for _, p := range params {
		body += p + "\x00"
	}
	return message{0, body + "\x00"}
}

// initialWrite is the first statement of every session. The proxy treats it as a write, so the
// session gets a token that covers the writes of the earlier session that this one replaces.
// Without a token, a new session could see older data.
var initialWrite = message{wire.Query, "do $$begin end$$\x00"}

// connect starts a session, after ending the current session if there is one.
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
	c.pending = pendingResponses{messages: []message{{wire.Sync, ""}}} // wait for the ReadyForQuery that ends the login
	lines, err := c.roundTrip([]message{start})
	if err != nil {
		return lines, err
	}
	if c.conn == nil { // the login was refused
		return slices.DeleteFunc(lines, func(l string) bool { return !strings.HasPrefix(l, "E ") }), nil
	}
	sortParameters(lines)
	c.sortsParameters = !slices.ContainsFunc(lines, sortedParamsVersion.MatchString)
	c.normalizer.login = false
	c.pending.add([]message{initialWrite})
	more, err := c.roundTrip([]message{initialWrite})
	return append(lines, more...), err
}

// sortedParamsVersion matches the server versions that report changed parameters in alphabetical
// order, as the proxy does for the parameters that it has held back. Later versions report the most
// recently changed parameter first.
var sortedParamsVersion = regexp.MustCompile(`^S "server_version\\x001[45]\.`)

// sortParameters sorts each run of consecutive ParameterStatus lines, because the protocol does not
// define their order.
func sortParameters(lines []string) {
	first := 0
	for i, line := range lines {
		if !strings.HasPrefix(line, "S ") {
			slices.Sort(lines[first:i])
			first = i + 1
		}
	}
}

// roundTrip sends messages and reads until no response is pending or the connection ends.
func (c *client) roundTrip(messages []message) (lines []string, err error) {
	var out []byte
	terminating := false
	for _, m := range messages {
		out = m.append(out)
		terminating = terminating || m.typ == wire.Terminate
	}
	_ = c.conn.SetDeadline(time.Now().Add(responseTimeout))
	written := make(chan struct{})
	// Write concurrently, because the server may block until its output is read. The deadline ends
	// the write, and roundTrip waits for it.
	go func() {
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
				return lines, fmt.Errorf("timed out waiting for a response after %q", lines)
			}
			return append(lines, "the end"), nil
		}
	}
	<-written
	return lines, nil
}

// readMessage reads one message and returns it as a normalized line. The line is empty for a
// message that the comparison ignores.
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

// moveNotificationsFirst moves the notifications from other sessions to the front of a response. A
// server sends them either while it is idle or at the end of the next request, so their position is
// a race even without a proxy. The session's own notifications keep their position. Each payload
// starts with the sender's session number.
func moveNotificationsFirst(lines []string, session int) []string {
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
