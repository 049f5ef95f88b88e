package equivalence

import (
	"encoding/binary"
	"fmt"
	"strconv"
	"strings"

	"github.com/lsnproxy/lsnproxy/wire"
)

// message is one frontend message. typ is 0 for a startup packet, which has no type byte.
type message struct {
	typ  byte
	body string
}

// append appends the wire encoding of m to b.
func (m message) append(b []byte) []byte {
	if m.typ != 0 {
		b = append(b, m.typ)
	}
	b = binary.BigEndian.AppendUint32(b, uint32(len(m.body)+4))
	return append(b, m.body...)
}

// Step is the messages that one session sends in one write. The session waits for the response
// before its next step.
type Step struct {
	Session  int
	messages []message
}

// Scene is a test scenario: the steps of all sessions, in order.
type Scene []Step

// Statements returns the number of Query, Execute and FunctionCall messages in the scene.
func (s Scene) Statements() (n int) {
	for _, step := range s {
		for _, m := range step.messages {
			switch m.typ {
			case wire.Query, wire.Execute, wire.FunctionCall:
				n++
			}
		}
	}
	return n
}

// String formats the scene for ReadScene. Each step is one line with the session number and its
// messages, each written as a type and a quoted body.
func (s Scene) String() string {
	var b strings.Builder
	for _, step := range s {
		b.WriteString(strconv.Itoa(step.Session))
		for _, m := range step.messages {
			typ := m.typ
			if typ == 0 {
				typ = '^'
			}
			fmt.Fprintf(&b, " %c%s", typ, strconv.QuoteToASCII(m.body))
		}
		b.WriteByte('\n')
	}
	return b.String()
}

// ReadScene parses the format of Scene.String. It skips empty lines and lines that start with #.
func ReadScene(text string) (Scene, error) {
	var scene Scene
	for n, line := range strings.Split(text, "\n") {
		if line == "" || line[0] == '#' {
			continue
		}
		step, err := readStep(line)
		if err != nil {
			return nil, fmt.Errorf("line %d: %w", n+1, err)
		}
		scene = append(scene, step)
	}
	return scene, nil
}

func readStep(line string) (Step, error) {
	var step Step
	number, rest, _ := strings.Cut(line, " ")
	var err error
	if step.Session, err = strconv.Atoi(number); err != nil {
		return step, err
	}
	for rest != "" {
		typ := rest[0]
		quoted, err := strconv.QuotedPrefix(rest[1:])
		if err != nil {
			return step, err
		}
		body, err := strconv.Unquote(quoted)
		if err != nil {
			return step, err
		}
		if typ == '^' {
			typ = 0
		}
		step.messages = append(step.messages, message{typ, body})
		rest = strings.TrimPrefix(rest[1+len(quoted):], " ")
	}
	return step, nil
}
