package oracle

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"
)

// session is one connection, to the proxy or to the leader.
type session struct {
	*pgconn.PgConn
	prepared map[string]string // the names of the prepared statements, by text
	names    int
}

func connect(ctx context.Context, address, database string, l login) (*session, error) {
	config, err := pgconn.ParseConfig("postgres://" + address + "?sslmode=disable")
	if err != nil {
		return nil, err
	}
	config.User, config.Database, config.RuntimeParams = l.role, database, map[string]string{"client_encoding": "UTF8"}
	if l.searchPath != "" {
		config.RuntimeParams["search_path"] = l.searchPath
	}
	conn, err := pgconn.ConnectConfig(ctx, config)
	if err != nil {
		return nil, err
	}
	return &session{PgConn: conn, prepared: map[string]string{}}, nil
}

func (s *session) exec(ctx context.Context, sql string) error { return s.Exec(ctx, sql).Close() }

// queryValue returns the first value of a query's result, or "" if it has no rows.
func (s *session) queryValue(ctx context.Context, sql string) (string, error) {
	results, err := s.Exec(ctx, sql).ReadAll()
	if err != nil || len(results[0].Rows) == 0 {
		return "", err
	}
	return string(results[0].Rows[0][0]), nil
}

// form is a way to send a read.
type form struct {
	name  string
	begin string // starts a transaction around the read, unless it is empty
	send  func(s *session, ctx context.Context, sql string) (string, error)
}

var (
	simpleForm   = form{"simple", "", (*session).sendSimple}
	preparedForm = form{"named prepared", "", (*session).sendPrepared}
	forms        = []form{
		simpleForm,
		preparedForm,
		{"multi-statement", "", (*session).sendTwoStatements},
		{"extended", "", (*session).sendExtended},
		{"pipeline", "", (*session).sendPipeline},
		{"COPY TO", "", (*session).sendCopy},
		{"simple in BEGIN", "BEGIN", (*session).sendSimple},
		{"extended in BEGIN", "BEGIN", (*session).sendExtended},
		{"simple in BEGIN READ ONLY", "BEGIN READ ONLY", (*session).sendSimple},
		{"extended in BEGIN READ ONLY", "BEGIN READ ONLY", (*session).sendExtended},
	}
)

func (s *session) sendSimple(ctx context.Context, sql string) (string, error) {
	return describeResults(s.Exec(ctx, sql))
}

func (s *session) sendTwoStatements(ctx context.Context, sql string) (string, error) {
	return s.sendSimple(ctx, "SELECT 1; "+sql)
}

func (s *session) sendExtended(ctx context.Context, sql string) (string, error) {
	return describeResult(s.ExecParams(ctx, sql, nil, nil, nil, nil))
}

// sendPrepared prepares a statement at its first use, and again if its result type has changed, as
// drivers do.
func (s *session) sendPrepared(ctx context.Context, sql string) (string, error) {
	if name, found := s.prepared[sql]; found {
		answer, err := describeResult(s.ExecPrepared(ctx, name, nil, nil, nil))
		if sqlState(err) != "0A000" {
			return answer, err
		}
		delete(s.prepared, sql)
	}
	s.names++
	name := fmt.Sprint("s", s.names)
	if _, err := s.Prepare(ctx, name, sql, nil); err != nil {
		return "", err
	}
	s.prepared[sql] = name
	return describeResult(s.ExecPrepared(ctx, name, nil, nil, nil))
}

func (s *session) sendPipeline(ctx context.Context, sql string) (string, error) {
	var batch pgconn.Batch
	for _, text := range []string{"TABLE " + probeTable, sql, "SELECT 1"} {
		batch.ExecParams(text, nil, nil, nil, nil)
	}
	return describeResults(s.ExecBatch(ctx, &batch))
}

func (s *session) sendCopy(ctx context.Context, sql string) (string, error) {
	var out strings.Builder
	_, err := s.CopyTo(ctx, &out, "COPY ("+sql+") TO STDOUT (FORMAT csv, HEADER)")
	return fmt.Sprintf("%q", slices.Sorted(strings.Lines(out.String()))), err
}

func describeResults(results *pgconn.MultiResultReader) (string, error) {
	var all string
	for results.NextResult() {
		answer, _ := describeResult(results.ResultReader()) // Close returns the error too
		all += answer
	}
	return all, results.Close()
}

// describeResult returns the names and types of a result's columns, and its sorted rows.
func describeResult(result *pgconn.ResultReader) (string, error) {
	var columns, rows []string
	for result.NextRow() {
		rows = append(rows, fmt.Sprintf("%q", result.Values()))
	}
	for _, field := range result.FieldDescriptions() {
		columns = append(columns, fmt.Sprint(field.Name, ":", field.DataTypeOID))
	}
	slices.Sort(rows)
	_, err := result.Close()
	return fmt.Sprint(columns, rows), err
}

// sqlState returns the SQLSTATE of an error from the server, or "".
func sqlState(err error) string {
	if e, ok := errors.AsType[*pgconn.PgError](err); ok {
		return e.Code
	}
	return ""
}

// ask sends a read, and returns its result or its SQLSTATE. If node is not nil, it receives the
// proxy's account of where the read ran.
func (s *session) ask(ctx context.Context, f form, sql string, node *string) (string, error) {
	if f.begin != "" {
		if err := s.exec(ctx, f.begin); err != nil {
			return "", err
		}
	}
	answer, err := f.send(s, ctx, sql)
	if state := sqlState(err); state != "" {
		answer, err = "SQLSTATE "+state, nil
	}
	if err == nil && node != nil && s.TxStatus() != 'E' {
		*node, err = s.queryValue(ctx, "SHOW lsnproxy.node")
	}
	if err == nil && f.begin != "" {
		err = s.exec(ctx, "COMMIT")
	}
	return answer, err
}
