package session

import (
	"github.com/lsnproxy/lsnproxy/internal/setting"
	"github.com/lsnproxy/lsnproxy/wire"
)

// What a statement means is settled when it is prepared: how its strings are read, the values of
// its constants, who may use the schemas that it names. SET changes none of that later, other
// than by search_path (RevalidateCachedQuery in utils/cache/plancache.c). So a connection that
// comes to prepare a statement of the session's after SET prepares it under the settings that
// it was first prepared under.

// originalSettingsCommands are the commands that lead from the session's settings to those that the
// statement was first prepared under, as far as they count.
func (s *clientSettings) originalSettingsCommands(stmt *statement) []string {
	if stmt.settings == s.settings || stmt.settings == nil {
		return nil
	}
	current, original := make(map[string]string), make(map[string]string)
	for _, name := range setting.ParserSettings {
		if name == "search_path" {
			continue
		}
		if value, ok := s.settings.Values[name]; ok {
			current[name] = value
		}
		if value, ok := stmt.settings.Values[name]; ok {
			original[name] = value
		}
	}
	return setting.Diff(current, original).Commands
}

// prepareWithOriginalSettings prepares what the gathered batch runs that the connection does not know and
// was prepared under other settings.
func (s *session) prepareWithOriginalSettings() error {
	c := &s.cycle
	if s.txnStatus == wire.Failed || s.serverConn.Statements.Own != nil {
		return nil
	}
	for i := c.nextUnsent; i < len(c.steps); i++ {
		st := &c.steps[i]
		if st.form == formMalformed || st.stmt == nil || st.stmt.unnamed || st.stmt.settings == s.settings || st.typ != wire.Bind && st.typ != wire.Describe || s.isPreparedOnConn(st.stmt, st.name) {
			continue
		}
		commands := s.originalSettingsCommands(st.stmt)
		if len(commands) == 0 {
			continue
		}
		err := s.queryBeforeBatch(func() error {
			return s.prepareWithSettings(commands, func() { s.ensurePrepared(s.serverConn, st.stmt, st.name) })
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// prepareWithSettings prepares a statement under other settings, in a transaction that is rolled back:
// the statement stays. If it cannot be prepared any more the client is told when it is run.
func (s *session) prepareWithSettings(commands []string, prepare func()) error {
	begin, end := "BEGIN", []string{"ROLLBACK"}
	if s.txnStatus == wire.InTx {
		begin, end = "SAVEPOINT lsnproxy_before", []string{"ROLLBACK TO SAVEPOINT lsnproxy_before", "RELEASE SAVEPOINT lsnproxy_before"}
	}
	s.ensureServerOut()
	s.queueQuery(begin)
	for _, sql := range commands {
		s.queueQuery(sql)
	}
	prepare()
	s.queueSync()
	for _, sql := range end {
		s.queueQuery(sql)
	}
	return s.awaitInternalResponses()
}

// prepareDescribedStatements prepares what the gathered batch describes and the connection does not know,
// by itself, front before it: to describe a statement takes no snapshot, behind which the characteristics of
// the transaction could not be set any more, and to prepare it does. What is left of front is returned.
func (s *session) prepareDescribedStatements(b *batch, preQueries []string) ([]string, error) {
	if s.txnStatus != wire.Idle || b.complete && !s.cycle.class.Multi {
		return preQueries, nil
	}
	c, connStmts := &s.cycle, &s.serverConn.Statements
	for i := c.nextUnsent; i < len(c.steps); i++ {
		st := &c.steps[i]
		switch {
		case st.typ == wire.Parse: // which takes one
			return preQueries, nil
		case st.form == formMalformed || st.typ != wire.Describe || st.stmt == nil || connStmts.Own != nil:
			continue
		case st.stmt.unnamed && connStmts.Unnamed == st.stmt.id && len(preQueries) == 0, !st.stmt.unnamed && s.isPreparedOnConn(st.stmt, st.name):
			continue
		}
		err := s.queryBeforeBatch(func() error {
			s.ensureServerOut()
			for _, sql := range preQueries {
				s.queueQuery(sql)
			}
			s.ensurePrepared(s.serverConn, st.stmt, st.name)
			return s.sendSyncAndWait()
		})
		if preQueries = nil; err != nil {
			return nil, err
		}
	}
	return preQueries, nil
}
