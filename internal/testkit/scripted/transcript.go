package scripted

import (
	"cmp"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5/pgproto3"
)

// Transcript holds what one connection has received, and how the script has responded.
type Transcript struct {
	Node int

	requests  []byte
	responses []response
	rows      [][]string // since the last response
	executed  []*statement
}

// response is a message, with the rows before it. The settings that a login reports count as rows.
type response struct {
	message   string
	rows      [][]string
	statement *statement // nil unless the message ends a statement of the script
}

// login stands for the startup message. Later versions of PostgreSQL report further settings.
var login = &statement{columns: columns("name text, value text"), partial: true}

const null = "NULL"

// Record makes the cluster keep a Transcript of each new connection.
func (c *Cluster) Record() { c.update(func() { c.transcripts = []*Transcript{} }) }

// Transcripts ends the recording, and returns its result.
func (c *Cluster) Transcripts() (all []*Transcript) {
	c.update(func() {
		all, c.transcripts = c.transcripts, nil
		for _, n := range c.Nodes {
			for _, b := range n.backends {
				b.transcript = nil
			}
		}
	})
	return all
}

// newTranscript returns nil, which records nothing, unless Record was called.
func (n *Node) newTranscript() *Transcript {
	c := n.cluster
	if c.transcripts == nil {
		return nil
	}
	t := &Transcript{Node: slices.Index(c.Nodes, n)}
	c.transcripts = append(c.transcripts, t)
	return t
}

func (t *Transcript) addRequest(msg pgproto3.FrontendMessage) {
	if t != nil {
		t.requests, _ = msg.Encode(t.requests)
	}
}

func (t *Transcript) addStatement(s *statement) {
	if t != nil {
		t.executed = append(t.executed, s)
	}
}

func (t *Transcript) addResponse(s *statement, msg pgproto3.BackendMessage) {
	if t == nil {
		return
	}
	switch m := msg.(type) {
	case *pgproto3.DataRow:
		var values []string
		for _, value := range m.Values {
			if value == nil {
				value = []byte(null)
			}
			values = append(values, string(value))
		}
		t.rows = append(t.rows, values)
	case *pgproto3.ParameterStatus:
		if !dependsOnHost(m.Name) {
			t.rows = append(t.rows, []string{m.Name, m.Value})
		}
	default:
		t.responses, t.rows = append(t.responses, response{Format(msg), t.rows, s}), nil
	}
}

// Format returns a message as one line, without the fields that differ between servers.
func Format(msg pgproto3.BackendMessage) string {
	line := strings.TrimPrefix(fmt.Sprintf("%T", msg), "*pgproto3.")
	switch m := msg.(type) {
	case *pgproto3.RowDescription:
		for _, f := range m.Fields {
			if line += " " + string(f.Name); string(f.Name) != "timeline" { // which is a bigint since PostgreSQL 16
				line += fmt.Sprint(":", f.DataTypeOID)
			}
		}
	case *pgproto3.DataRow:
		for _, value := range m.Values {
			line += fmt.Sprintf(" %.200s", value)
		}
	case *pgproto3.CommandComplete:
		line += " " + string(m.CommandTag)
	case *pgproto3.ErrorResponse:
		line = m.Severity + " " + m.Code + " " + m.Message
	case *pgproto3.NoticeResponse:
		line = m.Severity + " " + m.Code + " " + m.Message
	case *pgproto3.FunctionCallResponse:
		if m.Result == nil {
			line += " " + null
		}
	case *pgproto3.ReadyForQuery:
		line += " " + string(m.TxStatus)
	}
	return line
}

// Compare sends the transcript's requests on a new connection to PostgreSQL, and returns an error for
// the first response that differs from the script's.
func (t *Transcript) Compare(server io.ReadWriter) error {
	if _, err := server.Write(t.requests); err != nil {
		return err
	}
	var got Transcript
	frontend := pgproto3.NewFrontend(server, nil)
	for i, want := range t.responses {
		for len(got.responses) == i {
			msg, err := frontend.Receive()
			if err != nil {
				return fmt.Errorf("instead of %s: %w", want.message, err)
			}
			got.addResponse(nil, msg)
		}
		if got := got.responses[i]; !want.matches(got) {
			next := t.responses[i+max(0, slices.IndexFunc(t.responses[i:], func(r response) bool { return r.statement != nil }))]
			return fmt.Errorf("at or before %q:\nscript      %s %.60q\nPostgreSQL  %s %.60q",
				cmp.Or(next.statement, login).pattern, want.message, want.rows, got.message, got.rows[:min(len(got.rows), 20)])
		}
	}
	return nil
}

func (r response) matches(got response) bool {
	s := r.statement
	if s == nil || !s.partial {
		return r.message == got.message && slices.EqualFunc(r.rows, got.rows, s.isSameRow)
	}
	for _, row := range r.rows {
		if !slices.ContainsFunc(got.rows, func(other []string) bool { return s.isSameRow(row, other) }) {
			return false
		}
	}
	const rowCount = "0123456789"
	return strings.TrimRight(r.message, rowCount) == strings.TrimRight(got.message, rowCount)
}

// isSameRow compares two rows. Of a value that varies, it compares only whether it is null.
func (s *statement) isSameRow(a, b []string) bool {
	if s == nil || len(a) != len(s.columns) || len(b) != len(s.columns) {
		return false
	}
	for i, column := range s.columns {
		if a[i] != b[i] && (!strings.HasSuffix(column, "~") || a[i] == null || b[i] == null) {
			return false
		}
	}
	return true
}

// Unused returns the patterns of the script's statements that none of the transcripts has executed.
func Unused(transcripts []*Transcript) (patterns []string) {
	for _, s := range slices.AppendSeq(slices.Clone(script), maps.Values(functions)) {
		if !slices.ContainsFunc(transcripts, func(t *Transcript) bool { return slices.Contains(t.executed, s) }) {
			patterns = append(patterns, s.pattern)
		}
	}
	return patterns
}
