package admin

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
)

// Table is the result of a console command.
type Table struct {
	Columns []string // nil if the command returns no rows
	Types   []uint32 // type OIDs of the columns; nil if all are text
	Rows    [][]string
	Tag     string
	Notices []string // sent to the client before the result
}

// Refusal is an error of a console command, with the fields of a PostgreSQL ErrorResponse.
type Refusal struct{ SQLSTATE, Message, Hint string }

func (r *Refusal) Error() string { return r.Message }

const (
	helpHint      = "Run SHOW HELP to list the available commands."
	adminUserHint = "Connect as a user that is listed in console.users."
)

// Console runs semicolon-separated console commands and returns their results. It stops at the
// first error, and returns it with the results so far.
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

// runCommand runs one console command, given as a non-empty list of words.
func (s *Source) runCommand(ctx context.Context, words []string) (Table, error) {
	wordIs := func(i int, word string) bool { return strings.EqualFold(words[i], word) }
	if t, handled, err := s.tryRunClusterCommand(ctx, words); handled {
		return t, err
	}
	if t, handled, err := s.tryRunControlCommand(ctx, words); handled {
		return t, err
	}
	switch {
	case wordIs(0, "show") && len(words) == 2:
		if s.PgBouncer != nil {
			if t, ok := s.runPgBouncerShowCommand(words[1]); ok {
				return t, nil
			}
		}
		if t, ok := s.runShowCommand(words[1]); ok {
			return t, nil
		}
		return Table{}, &Refusal{sqlstate.UndefinedObject, fmt.Sprintf("unrecognized SHOW command %q", words[1]), helpHint}
	case wordIs(0, "switchover") && switchoverSyntax.MatchString(strings.Join(words, " ")):
		m := switchoverSyntax.FindStringSubmatch(strings.Join(words, " "))
		return s.runSwitchover(ctx, strings.Trim(m[1], `'"`), m[2] != "")
	case wordIs(0, "server"):
		return s.runServerCommand(ctx, words[1:])
	case wordIs(0, "maintenance") && len(words) == 2 && wordIs(1, "off"):
		return s.runMaintenanceCommand(ctx, 0)
	case wordIs(0, "maintenance") && wordIs(min(1, len(words)-1), "on") && (len(words) == 2 || len(words) > 3 && wordIs(2, "for")):
		d, err := ParseMaintenance(strings.Trim(strings.Join(words[min(3, len(words)):], ""), `'"`))
		if err != nil {
			return Table{}, &Refusal{sqlstate.InvalidParameterValue, err.Error(), helpHint}
		}
		return s.runMaintenanceCommand(ctx, d)
	default:
		return Table{}, &Refusal{sqlstate.SyntaxError, fmt.Sprintf("unrecognized console command %q", strings.Join(words, " ")), helpHint}
	}
}

var switchoverSyntax = regexp.MustCompile(`(?i)^switchover(?: to (\S+))?( accept slot loss)?$`)

func (s *Source) runSwitchover(ctx context.Context, targetAddress string, acceptSlotLoss bool) (Table, error) {
	if s.Switchover == nil {
		return Table{}, &Refusal{sqlstate.FeatureNotSupported, "SWITCHOVER is not available in this session", adminUserHint}
	}
	if err := s.chooseSwitchover(acceptSlotLoss)(ctx, targetAddress); err != nil {
		return Table{}, &Refusal{sqlstate.ObjectNotInPrerequisiteState, err.Error(), "Check SHOW NODES and SHOW FAILOVER for the current state."}
	}
	return Table{Tag: "SWITCHOVER"}, nil
}

func (s *Source) runMaintenanceCommand(ctx context.Context, d time.Duration) (Table, error) {
	if s.Maintain == nil {
		return Table{}, &Refusal{sqlstate.FeatureNotSupported, "MAINTENANCE is not available in this session", adminUserHint}
	}
	if err := s.Maintain(ctx, d); err != nil {
		return Table{}, &Refusal{sqlstate.ObjectNotInPrerequisiteState, err.Error(), "Check SHOW LEASE and SHOW FAILOVER for the current state."}
	}
	return Table{Tag: "MAINTENANCE"}, nil
}

// showCommand defines one SHOW command of the console.
type showCommand struct {
	name, description string
	columns           []string
	rows              func(*Source) [][]string
}

// runShowCommand returns the result of SHOW name, or false if there is no such command.
func (s *Source) runShowCommand(name string) (Table, bool) {
	all := append(slices.Clone(showCommands), showCommand{"help", "", []string{"command", "about"}, buildShowHelpRows})
	i := slices.IndexFunc(all, func(v showCommand) bool { return strings.EqualFold(v.name, name) })
	if i < 0 {
		return Table{}, false
	}
	return Table{Columns: all[i].columns, Rows: all[i].rows(s), Tag: "SHOW"}, true
}

func buildShowHelpRows(s *Source) [][]string {
	rows := [][]string{{"SHOW HELP", "list the console commands"}}
	for _, v := range showCommands {
		rows = append(rows, []string{"SHOW " + strings.ToUpper(v.name), v.description})
	}
	if s.PgBouncer != nil {
		rows = s.addPgBouncerHelp(rows)
	}
	if s.Gate != nil {
		for _, c := range gateCommands {
			rows = append(rows, []string{c.syntax, c.description})
		}
	}
	if s.Operator != nil {
		for _, c := range operatorCommands {
			rows = append(rows, []string{c.syntax, c.description})
		}
	}
	if s.Switchover != nil {
		rows = append(rows, []string{"SWITCHOVER [TO 'HOST:PORT'] [ACCEPT SLOT LOSS]", "promote a follower to leader in a planned switchover"})
	}
	if s.SetDead != nil {
		rows = append(rows, deadServerCommands[:2]...)
	}
	if s.Adopt != nil {
		rows = append(rows, deadServerCommands[2])
	}
	if s.Maintain != nil {
		rows = append(rows, []string{"MAINTENANCE ON [FOR '10min']", "start a maintenance window, during which an unresponsive leader is not replaced"},
			[]string{"MAINTENANCE OFF", "end the maintenance window early"})
	}
	return rows
}

// registerShowHandler registers GET /show/NAME, which returns the rows of SHOW NAME as a JSON array
// of objects.
func (s *Source) registerShowHandler(mux *http.ServeMux) {
	mux.HandleFunc("GET /show/{name}", func(w http.ResponseWriter, r *http.Request) {
		if strings.EqualFold(r.PathValue("name"), showQueries.name) && !authorizeStatementText(w, r) {
			return
		}
		t, ok := s.runShowCommand(r.PathValue("name"))
		if !ok {
			http.Error(w, "unrecognized SHOW command; /show/help lists the available commands", http.StatusNotFound)
			return
		}
		rows := make([]jsonRow, len(t.Rows))
		for i, row := range t.Rows {
			rows[i] = jsonRow{t.Columns, row}
		}
		w.Header().Set("Content-Type", "application/json")
		e := json.NewEncoder(w)
		e.SetIndent("", "  ")
		_ = e.Encode(rows) // fails only if the client has disconnected
	})
}

// jsonRow is a table row that marshals to a JSON object with its keys in column order.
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
