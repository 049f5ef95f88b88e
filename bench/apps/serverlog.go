package main

import (
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
)

// logLinePrefix is the time in Unix seconds with milliseconds, and the process ID.
const logLinePrefix = "%n %p "

// statement is one statement in a server's log.
type statement struct {
	at   time.Time
	pid  string
	kind kind
	text string // without comments and constants
}

type kind int

const (
	kindOther kind = iota // settings, savepoints, pool pings and the proxy's own statements
	kindRead
	kindWrite // also a SELECT that locks rows or has another effect
	kindBegin
	kindCommit
	kindRollback
)

var (
	// The server starts each further line of a message with a tab.
	logEntry = regexp.MustCompile(`(?m)^(\d+)\.(\d{3}) (\d+) LOG:  (?:statement|execute \S+): (.*(?:\n\t.*)*)`)
	// A quoted identifier is matched so that nothing inside it is taken for a constant.
	constantOrComment = regexp.MustCompile(`"[^"]*"|'(?:[^']|'')*'|--.*|(?s:/\*.*?\*/)|\$\d+|\b\d+\b`)

	// The proxy qualifies the built-in names in its own statements. These applications do not.
	uncounted   = regexp.MustCompile(`(?i)pg_catalog\.|lsnproxy|^select (\?$|set_config\()`)
	writeTarget = regexp.MustCompile(`(?i)\b(?:insert into|delete from|update(?: only)?) (?:"?\w+"?\.)?"?(\w+)"?(?:(?: \w+){0,2} set\b| ?\(| (?:as|values|select|default|where|using|returning)\b|$)`)
	sideEffect  = regexp.MustCompile(`(?i)\bfor (no key |key )?(update|share)\b|\b(nextval|setval|pg_\w*advisory\w*|pg_notify|add_job)\b`)
	word        = regexp.MustCompile(`\w+`)
)

// parseServerLog returns the statements that log_statement has recorded.
func parseServerLog(log string) []statement {
	var statements []statement
	for _, entry := range logEntry.FindAllStringSubmatch(log, -1) {
		millis, _ := strconv.ParseInt(entry[1]+entry[2], 10, 64) // the pattern matches only digits
		for text := range strings.SplitSeq(normalizeSQL(entry[4]), ";") {
			if text = strings.TrimSpace(text); text != "" {
				statements = append(statements, statement{time.UnixMilli(millis), entry[3], classifyStatement(text), text})
			}
		}
	}
	return statements
}

// normalizeSQL removes comments, and replaces constants and parameters with question marks.
func normalizeSQL(sql string) string {
	sql = constantOrComment.ReplaceAllStringFunc(sql, func(match string) string {
		switch match[0] {
		case '"':
			return match
		case '-', '/':
			return " "
		default:
			return "?"
		}
	})
	return strings.Join(strings.Fields(sql), " ")
}

// classifyStatement is deliberately independent of the proxy's classifier. It knows only as much
// SQL as the applications of this suite send.
func classifyStatement(text string) kind {
	upper := strings.ToUpper(text)
	switch first := word.FindString(upper); {
	case first == "BEGIN" || first == "START":
		return kindBegin
	case first == "COMMIT" || first == "END":
		return kindCommit
	case first == "ROLLBACK" && !strings.Contains(upper, " TO "):
		return kindRollback
	case uncounted.MatchString(text):
		return kindOther
	case first == "INSERT" || first == "UPDATE" || first == "DELETE":
		return kindWrite
	case first != "SELECT" && first != "WITH":
		return kindOther
	case writeTarget.MatchString(text) || sideEffect.MatchString(text):
		return kindWrite
	default:
		return kindRead
	}
}

// readCounts counts an application's reads by where they ran.
type readCounts struct {
	onFollowers int
	afterWrite  int // reads in a transaction that had already written; not included in the total

	// These maps count the remaining reads on the leader, by SQL text. The reads in recentlyWritten
	// name a table that was changed within the replication lag, so no follower had its current
	// contents.
	recentlyWritten, unexplained map[string]int
}

func (c *readCounts) total() int { return c.onFollowers + sum(c.recentlyWritten) + sum(c.unexplained) }

func sum(counts map[string]int) (total int) {
	for _, n := range counts {
		total += n
	}
	return total
}

func (c *readCounts) addFollower(statements []statement) {
	for _, s := range statements {
		if s.kind == kindRead {
			c.onFollowers++
		}
	}
}

// replayMargin is added to the lag. The log has the time at which a commit began, and a
// follower needs time to receive and replay it.
const replayMargin = 10 * time.Millisecond

func (c *readCounts) addLeader(statements []statement, lag time.Duration) {
	c.recentlyWritten, c.unexplained = make(map[string]int), make(map[string]int)
	type transaction struct {
		hasWritten bool
		tables     []string
	}
	open := make(map[string]*transaction)    // by process ID
	lastCommit := make(map[string]time.Time) // by table
	commit := func(tables []string, at time.Time) {
		for _, table := range tables {
			lastCommit[table] = at
		}
	}
	for _, s := range statements {
		t := open[s.pid]
		isRecent := func(name string) bool {
			at, found := lastCommit[name]
			return found && s.at.Sub(at) <= lag+replayMargin
		}
		switch {
		case s.kind == kindBegin:
			open[s.pid] = &transaction{}
		case s.kind == kindCommit && t != nil:
			commit(t.tables, s.at)
			delete(open, s.pid)
		case s.kind == kindRollback:
			delete(open, s.pid)
		case s.kind == kindWrite && t != nil:
			t.hasWritten, t.tables = true, append(t.tables, findWrittenTables(s.text)...)
		case s.kind == kindWrite:
			commit(findWrittenTables(s.text), s.at)
		case s.kind != kindRead:
		case t != nil && t.hasWritten:
			c.afterWrite++
		case slices.ContainsFunc(word.FindAllString(strings.ToLower(s.text), -1), isRecent):
			c.recentlyWritten[s.text]++
		default:
			c.unexplained[s.text]++
		}
	}
}

// findWrittenTables returns the tables that a statement inserts into, updates or deletes from.
func findWrittenTables(text string) (tables []string) {
	for _, match := range writeTarget.FindAllStringSubmatch(text, -1) {
		tables = append(tables, strings.ToLower(match[1]))
	}
	return tables
}
