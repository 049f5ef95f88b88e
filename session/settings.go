package session

import (
	"maps"
	"slices"
	"strings"
	"unique"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/setting"
	"github.com/lsnproxy/lsnproxy/internal/variable"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

// A session's settings go with it from connection to connection. What they are
// is asked once the session is idle after a statement that may have changed
// them: then SET and ROLLBACK have had their say. A connection that was last used
// with other settings is brought in line in front of the next statement.
//
// What a session has set is asked, not guessed from the text: route says which settings a
// statement may change (its own SET, set_config, the functions that it calls), and one question
// behind the batch asks for their values. What servers report unasked needs no question, and a
// setting that equals what the client was told at its login is not carried.

// clientSettings are the settings that a session takes along from connection to connection.
type clientSettings struct {
	settings     *backend.Settings // as of when the session was last idle
	dialect      dialect
	serializable bool              // transactions are by default: no follower takes them
	params       map[string]string // the parameters that the client was last told otherwise than its settings have them by default; names in lower case
	touched      string            // settings whose values are to be asked once the session is idle
	meaning      string            // the settings that prepared statements depend on
	path         string            // search_path among them
}

// noteParameter notes a parameter that the server has reported to the client, in the place
// where it would stand on a direct connection.
func (s *session) noteParameter(name, value string) {
	s.dialect.note(name, value)
	s.inform(strings.ToLower(name), value)
	s.cycle.reported = true
}

// inform notes what the client has been told of a parameter, or is about to be.
func (s *clientSettings) inform(name, value string) {
	if base, known := s.settings.Base(name); known && base == value {
		delete(s.params, name)
		return
	}
	if s.params == nil {
		s.params = make(map[string]string)
	}
	s.params[name] = value
}

// parameter returns what the client was last told of a setting that servers report.
func (s *clientSettings) parameter(name string) (value string, reported bool) {
	if value, reported = s.params[name]; reported {
		return value, true
	}
	if _, reported = s.settings.Begun[name]; !reported {
		return "", false
	}
	return s.settings.Base(name)
}

// parameters are the names of all that it was told.
func (s *clientSettings) parameters() []string {
	names := slices.Collect(maps.Keys(s.settings.Begun))
	for name := range s.params {
		if _, ok := s.settings.Begun[name]; !ok {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names
}

// strays reports whether RESET on the held connection makes something else of a setting than
// it does for the session.
func (s *session) strays(name string) bool {
	base, known := s.settings.Base(name)
	if !known {
		return false
	}
	value, known := s.conn.Default(name)
	return !known || value != base
}

// maySetSettings reports whether the cycle may leave the session with other settings.
func (s *session) maySetSettings() bool {
	return s.touched != "" || s.cycle.class.Sets != "" || s.cycle.reported
}

// settingsAfter returns what is to be asked behind a batch that leaves the session
// idle, if nothing has to be known of its outcome first.
func (s *session) settingsAfter(b *batch) []string {
	sets := s.asked(b.class.Sets)
	if !b.complete || s.touched == "" && sets == "" || s.longName || !s.endsIdle(&b.class) {
		return nil
	}
	return s.unknown(route.Union(s.touched, sets))
}

// setsAlone reports whether a statement of this class, if it succeeds, has surely
// set what is to be asked: what a SET that fails leads to is not looked at.
func (s *session) setsAlone(class *route.Class) bool {
	return s.status == wire.Idle && s.cycle.binds && s.cycle.runs && s.touched == "" && class.Reason == route.ReasonSetting && class.Reset == route.ResetNone
}

// endsIdle reports whether the session will surely be idle after a statement of
// this class, and the server ready for a question of ours.
func (t *transaction) endsIdle(class *route.Class) bool {
	if class.CopyIn || class.Multi || class.Chain {
		return false
	}
	if t.status == wire.Idle {
		return class.Kind == route.Write
	}
	return class.Kind == route.Commit || class.Kind == route.Rollback
}

// unknown returns the names, of those that were touched, whose values the server
// does not report unasked.
func (s *session) unknown(touched string) []string {
	var names []string
	for name := range strings.FieldsSeq(touched) {
		if name == route.AllSettings || name == route.AnySetting { // what is not set any more is not listed
			names = append(append(names, slices.Collect(maps.Keys(s.conn.Set))...), slices.Collect(maps.Keys(s.settings.Values))...)
			if s.standing != s.base {
				for _, own := range variable.Names {
					names = append(names, variable.Prefix+own)
				}
			}
		}
		if name == route.AnySetting { // the server lists neither the role nor custom settings
			names = append(append(names, "role"), s.db.customNames()...)
		}
		if name != route.AllSettings {
			names = append(names, name)
		}
	}
	names = slices.DeleteFunc(names, func(name string) bool {
		value, reported := s.parameter(name)
		return reported && setting.ASCII(value) && !s.strays(name) // else SET and RESET may come to the same there
	})
	slices.Sort(names)
	return slices.Compact(names)
}

// askSettings asks for the values of settings, which set says are known to have been set.
func (s *session) askSettings(names []string, set bool) {
	sql := setting.Question(names, set)
	if !s.onLeader { // which may not take the session's own default
		sql = "BEGIN ISOLATION LEVEL READ COMMITTED; " + sql + "; COMMIT"
	}
	s.up = wire.AppendQuery(s.up, sql)
	s.cycle.insert(step{typ: wire.Query, purpose: purposeReadSettings})
	s.cycle.sent = len(s.cycle.steps)
}

// learnSettings finds out, once the session is idle, which settings it has now.
func (s *session) learnSettings() error {
	c := &s.cycle
	s.touched = route.Union(s.touched, s.asked(c.class.Sets))
	if c.ready != wire.Idle || s.touched == "" && !c.reported {
		return nil
	}
	if s.undone() {
		c.settings, s.touched = nil, ""
		s.adopt(func(string) bool { return false }) // what the server has reported on the way
		return nil
	}
	if c.failed && c.completed { // it was taken to be set
		c.settings = nil
	}
	for try := 0; ; try++ {
		reset, names := s.wasReset(), s.unknown(s.touched)
		names = slices.DeleteFunc(names, reset)
		if len(names) == 0 || c.settings != nil {
			s.adopt(reset)
			return nil
		}
		if try == 2 || s.longName {
			s.repin(s.pinned | route.PinSetting) // they cannot be told: they stay where they are
			s.touched = ""
			return nil
		}
		s.startUp()
		s.askSettings(names, false)
		if err := s.awaitAnswers(); err != nil {
			return err
		}
	}
}

// undone reports whether the batch was one SET that failed: then nothing has
// changed, and its name may be one that cannot be set.
func (s *session) undone() bool {
	c := &s.cycle
	return s.status == wire.Idle && c.runs && c.nothing() && !c.class.Multi && c.class.Reason == route.ReasonSetting
}

// wasReset returns whether a setting is known to be back at the connection's own
// default. What a custom setting is then, the server has to tell.
func (s *session) wasReset() func(name string) bool {
	class := s.cycle.class
	whole := s.status == wire.Idle && s.cycle.runs && !class.Multi && !s.cycle.failed
	return func(name string) bool {
		role := name == "role" || name == "session_authorization"
		switch {
		case !whole || strings.Contains(name, ".") && s.settings.Brought[name] == "":
			return false
		case class.Reset == route.ResetDiscardAll:
			return true
		default:
			return class.Reset == route.ResetSettings && (class.Name == name || class.Name == "" && !role)
		}
	}
}

// adopt makes what has been found out the session's settings, and the
// connection's.
func (s *session) adopt(reset func(name string) bool) {
	values, set := maps.Clone(s.settings.Values), maps.Clone(s.conn.Set)
	if values == nil {
		values = make(map[string]string)
	}
	if set == nil {
		set = make(map[string]string)
	}
	for _, all := range []map[string]string{values, set} {
		maps.DeleteFunc(all, func(name, _ string) bool { return reset(name) })
	}
	left := false
	asked := make(map[string]bool)
	resets := slices.Contains(strings.Fields(s.touched), route.AllSettings)
	for field := range strings.FieldsSeq(string(s.cycle.settings)) {
		name, value, told := setting.Answer(field)
		asked[name] = true
		if reset(name) || resets && value == "" && s.settings.Brought[name] != "" { // an empty string is what RESET leaves of a custom setting
			told = false
		}
		if value == "" && s.conn.Made[name] && !s.hasCustom(name) { // another session has made it
			told = false
		}
		switch own, ok := variable.Name(name); {
		case ok && (own == "token" || !s.adoptVariable(own, value)): // to be taken away before the connection's next use
			delete(values, name)
			set[name], left = "", true
			continue
		case ok:
			told = len(value) > 0
		}
		if !told || name == "role" && value == "none" {
			delete(values, name)
			delete(set, name)
			continue
		}
		values[name], set[name] = value, value
	}
	for _, name := range s.parameters() {
		value, _ := s.parameter(name)
		base, known := s.settings.Base(name)
		_, carried := values[name]
		switch {
		case (reset(name) || asked[name] && !carried) && setting.Settable(name): // on the server it may be another now
			if known && value != base {
				s.delayParam(name)
				s.inform(name, base)
				s.dialect.note(setting.Spelling(name), base)
			}
		case known && value == base:
			delete(values, name)
			if _, ok := set[name]; ok {
				set[name] = value
			}
		case !asked[name] && setting.ASCII(value):
			values[name], set[name] = value, value
		}
	}
	for name, value := range s.settings.Brought {
		if _, ok := values[name]; !ok {
			values[name] = value
		}
	}
	if !maps.Equal(values, s.settings.Values) {
		changed := *s.settings
		changed.Values = values
		s.settings = &changed
		s.settingsChanged()
	}
	s.conn.Settings, s.conn.Set = s.settings, set
	noteCustoms(s.conn)
	if left || !s.aligned() {
		s.conn.Settings = nil
	}
	s.touched, s.cycle.reported = "", false
}

// aligned reports whether all that the session wants to be set on the held connection is.
func (s *session) aligned() bool {
	for name, value := range s.wantsOf(s.conn) {
		if now, ok := s.conn.Set[name]; (!ok || now != value) && setting.Settable(name) {
			return false
		}
	}
	return true
}

// meaningOf is what settings make of a statement.
func meaningOf(settings *backend.Settings) string {
	return setting.Meaning(func(name string) (string, bool) {
		if value, ok := settings.Values[name]; ok || name == "session_authorization" {
			return value, ok
		}
		return settings.Base(name) // which may have been another for those who came earlier
	})
}

// noteSettings keeps at hand what each statement needs to know of the settings.
func (s *session) noteSettings(meaning string) {
	s.serializable = s.settings.Values["default_transaction_isolation"] == "serializable"
	s.path = s.settings.Of("search_path")
	// The login role decides "$user", and the encoding how the names of result columns are sent.
	s.meaning = unique.Make(s.access.fingerprint + "\x00" + s.settings.Of("client_encoding") + "\x00" + meaning).Value()
}

// settingsChanged works out anew what follows from the settings. Statements that were
// prepared under another search_path are prepared again where they are not known,
// under the present settings, since a server looks up their names anew for it
// (RevalidateCachedQuery in utils/cache/plancache.c). Nothing else changes them.
func (s *session) settingsChanged() {
	path := s.path
	if s.noteSettings(meaningOf(s.settings)); s.path == path {
		return
	}
	for name, st := range s.statements {
		meaning := s.meaning
		if st.explains() {
			meaning += explainMark
		}
		again := s.db.statements.take(meaning, s.settings, st.body, s.db.Changes())
		if params := st.params.Load(); params != nil {
			again.params.CompareAndSwap(nil, params) // which the server does not work out anew
		}
		s.statements[name] = again
		s.db.statements.drop(st)
	}
	s.resolveNamesAgain()
	if s.unnamed != nil {
		s.unnamed = newUnnamed(s.unnamed.meaning, s.unnamed.body)
	}
}

// localSettings reports whether a statement of this class may change settings until
// the end of the transaction.
func localSettings(class *route.Class) bool {
	switch class.Reason {
	case route.ReasonSetting, route.ReasonSessionState, route.ReasonCursor, route.ReasonMultiple, route.ReasonUnreadable:
		return true
	}
	return class.Local || class.Sets != ""
}

// meaningNow is what a statement that is prepared now depends on. In a transaction
// that may have settings or DDL of its own, with temporary objects, or while it is not known what the
// session has, no other session's statement is known to be the same.
func (s *session) meaningNow() string {
	if s.localSet || s.unresolved != nil || s.redefined || s.mayHaveTemporary() {
		return s.privateMeaning()
	}
	return s.meaning
}

// privateMeaning is a meaning that no other session has.
func (s *session) privateMeaning() string { return s.meaning + "\x00" + itoa(int(s.pid)) }

// carries reports whether all of the settings are the session's own, and so the
// same on every node.
func (s *clientSettings) carries(names string) bool {
	for name := range strings.FieldsSeq(names) {
		if _, ok := s.settings.Values[name]; !ok {
			return false
		}
	}
	return true
}

// retell returns what tells the client its settings again, where it has been told
// of some that went with a connection.
func (s *session) retell() (messages []byte) {
	s.touched = ""
	for _, name := range s.parameters() {
		now := s.settings.Of(name)
		if told, _ := s.parameter(name); now == told || name == "in_hot_standby" {
			continue
		}
		s.noteParameter(setting.Spelling(name), now)
		messages = wire.AppendParameterStatus(messages, setting.Spelling(name), now)
	}
	s.cycle.reported = false
	return messages
}

// delaysParam reports whether the client is to be told of a parameter only when its batch is
// over, because a Sync of ours has made the server report it, or a RESET that led elsewhere
// than it does for the client, and notes what it was told last. passes says that no such
// Sync is due now.
func (s *session) delaysParam(name string, passes bool) bool {
	name = strings.ToLower(name)
	late := !passes || s.settings.Brought != nil || s.strays(name) // of those who have brought something all, for the sake of the order
	if _, ok := s.late.params[name]; ok || !late {
		return ok
	}
	s.delayParam(name)
	return true
}

func (s *session) delayParam(name string) {
	if _, ok := s.late.params[name]; ok {
		return
	}
	if s.late.params == nil {
		s.late.params = make(map[string]string)
	}
	s.late.params[name], _ = s.parameter(name)
}

// appendReady appends what the client has not been told of its settings yet, and that its
// batch is over.
func (s *session) appendReady(p []byte, status byte) []byte {
	p = append(p, s.late.messages...)
	if s.late.params != nil {
		for _, name := range sortedKeys(s.late.params) {
			if now, _ := s.parameter(name); now != s.late.params[name] {
				p = wire.AppendParameterStatus(p, setting.Spelling(name), now)
			}
		}
	}
	s.late.messages, s.late.params = nil, nil
	return wire.AppendReadyForQuery(p, status)
}
