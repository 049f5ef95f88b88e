package admin

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
)

// Table is what a command of the console answers with.
type Table struct {
	Columns []string // nil: there are no rows to be
	Types   []uint32 // of the columns, by PostgreSQL's numbers; nil: text
	Rows    [][]string
	Tag     string
	Notices []string // to be told before that
}

// Refusal is why the console does not do what it was asked to.
type Refusal struct{ SQLSTATE, Message, Hint string }

func (r *Refusal) Error() string { return r.Message }

const helpHint = "SHOW HELP lists what the console knows."

// Console answers statements, which semicolons part, up to the first that fails.
func (s *Source) Console(ctx context.Context, statements string) (all []Table, err error) {
	for statement := range strings.SplitSeq(statements, ";") {
		words := strings.Fields(statement)
		if len(words) == 0 {
			continue
		}
		t, err := s.runCommand(ctx, words)
		if err != nil {
			return all, err
		}
		all = append(all, t)
	}
	return all, nil
}

func (s *Source) runCommand(ctx context.Context, words []string) (Table, error) {
	wordIs := func(i int, word string) bool { return strings.EqualFold(words[i], word) }
	if t, handled, err := s.tryGateCommand(ctx, words); handled {
		return t, err
	}
	switch {
	case wordIs(0, "show") && len(words) == 2:
		if s.PgBouncer != nil {
			if t, ok := s.showBouncerTable(words[1]); ok {
				return t, nil
			}
		}
		if t, ok := s.showTable(words[1]); ok {
			return t, nil
		}
		return Table{}, &Refusal{sqlstate.UndefinedObject, fmt.Sprintf("there is nothing called %q to show", words[1]), helpHint}
	case wordIs(0, "switchover") && len(words) == 1:
		return s.runSwitchover(ctx, "")
	case wordIs(0, "switchover") && len(words) == 3 && wordIs(1, "to"):
		return s.runSwitchover(ctx, strings.Trim(words[2], `'"`))
	case wordIs(0, "maintenance") && len(words) == 2 && wordIs(1, "off"):
		return s.setMaintenance(ctx, 0)
	case wordIs(0, "maintenance") && wordIs(min(1, len(words)-1), "on") && (len(words) == 2 || len(words) > 3 && wordIs(2, "for")):
		d, err := ParseMaintenance(strings.Trim(strings.Join(words[min(3, len(words)):], ""), `'"`))
		if err != nil {
			return Table{}, &Refusal{sqlstate.InvalidParameterValue, err.Error(), helpHint}
		}
		return s.setMaintenance(ctx, d)
	default:
		return Table{}, &Refusal{sqlstate.SyntaxError, fmt.Sprintf("the console does not know %q", strings.Join(words, " ")), helpHint}
	}
}

func (s *Source) runSwitchover(ctx context.Context, to string) (Table, error) {
	if s.Switchover == nil {
		return Table{}, &Refusal{sqlstate.FeatureNotSupported, "this proxy does not change the leader", ""}
	}
	if err := s.Switchover(ctx, to); err != nil {
		return Table{}, &Refusal{sqlstate.ObjectNotInPrerequisiteState, err.Error(), "SHOW NODES and SHOW FAILOVER tell how things are."}
	}
	return Table{Tag: "SWITCHOVER"}, nil
}

func (s *Source) setMaintenance(ctx context.Context, d time.Duration) (Table, error) {
	if s.Maintain == nil {
		return Table{}, &Refusal{sqlstate.FeatureNotSupported, "this proxy does not change the leader", ""}
	}
	if err := s.Maintain(ctx, d); err != nil {
		return Table{}, &Refusal{sqlstate.ObjectNotInPrerequisiteState, err.Error(), "SHOW LEASE and SHOW FAILOVER tell how things are."}
	}
	return Table{Tag: "MAINTENANCE"}, nil
}

// showCommand is one thing that can be shown.
type showCommand struct {
	name, description string
	columns           []string
	rows              func(*Source) [][]string
}

// showTable gives what is called name.
func (s *Source) showTable(name string) (Table, bool) {
	all := append(slices.Clone(showCommands), showCommand{"help", "", []string{"command", "about"}, helpRows})
	i := slices.IndexFunc(all, func(v showCommand) bool { return strings.EqualFold(v.name, name) })
	if i < 0 {
		return Table{}, false
	}
	return Table{Columns: all[i].columns, Rows: all[i].rows(s), Tag: "SHOW"}, true
}

func helpRows(s *Source) [][]string {
	rows := [][]string{{"SHOW HELP", "this list"}}
	for _, v := range showCommands {
		rows = append(rows, []string{"SHOW " + strings.ToUpper(v.name), v.description})
	}
	if s.PgBouncer != nil {
		rows = s.addBouncerHelp(rows)
	}
	if s.Gate != nil {
		for _, c := range gateCommands {
			rows = append(rows, []string{c.syntax, c.description})
		}
	}
	if s.Switchover != nil {
		rows = append(rows, []string{"SWITCHOVER [TO 'HOST:PORT']", "have another server lead, without an error for anybody"})
	}
	if s.Maintain != nil {
		rows = append(rows, []string{"MAINTENANCE ON [FOR '10min']", "announce that servers are restarted: a leader that does not answer is not replaced"},
			[]string{"MAINTENANCE OFF", "end that, before it ends by itself"})
	}
	return rows
}

// registerShowHandler answers GET /show/NAME with what SHOW NAME shows, as a list of objects.
func (s *Source) registerShowHandler(mux *http.ServeMux) {
	mux.HandleFunc("GET /show/{name}", func(w http.ResponseWriter, r *http.Request) {
		t, ok := s.showTable(r.PathValue("name"))
		if !ok {
			http.Error(w, "there is nothing of this name to show; /show/help lists what there is", http.StatusNotFound)
			return
		}
		rows := make([]jsonRow, len(t.Rows))
		for i, row := range t.Rows {
			rows[i] = jsonRow{t.Columns, row}
		}
		w.Header().Set("Content-Type", "application/json")
		e := json.NewEncoder(w)
		e.SetIndent("", "  ")
		_ = e.Encode(rows) // fails if the one who asked is gone
	})
}

// jsonRow is a row in JSON, with the columns in their order.
type jsonRow struct{ columns, values []string }

func (o jsonRow) MarshalJSON() ([]byte, error) {
	var b bytes.Buffer
	b.WriteByte('{')
	for i, value := range o.values {
		if i > 0 {
			b.WriteByte(',')
		}
		for j, text := range [...]string{o.columns[i], value} {
			quoted, err := json.Marshal(text)
			if err != nil {
				return nil, err
			}
			b.Write(quoted)
			if j == 0 {
				b.WriteByte(':')
			}
		}
	}
	b.WriteByte('}')
	return b.Bytes(), nil
}
