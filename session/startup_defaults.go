package session

import (
	"bytes"
	"slices"
	"strings"

	"github.com/lsnproxy/lsnproxy/internal/setting"
	"github.com/lsnproxy/lsnproxy/pool"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

// On a direct connection, startup settings are the defaults that RESET returns to. On a shared
// connection they are not, and no command changes a default. So a batch that reads a default, or
// resets a setting and goes on, borrows a connection that was opened with the client's settings.
// If the session already holds a connection, the proxy restores the value after the batch.

// noteDefaultsUse examines the gathered batch.
func (s *session) noteDefaultsUse() {
	s.defaultsUse = setting.IgnoresDefaults
	brought, class := s.settings.Brought, &s.cycle.class
	_, named := brought["application_name"]
	if len(brought) == 0 || named && len(brought) == 1 && !localSettings(class) {
		return
	}
	var texts [][]byte
	for i := range s.cycle.steps {
		switch st := &s.cycle.steps[i]; {
		case st.typ == wire.Query && st.size > 0 && st.off+st.size <= s.in.Len():
			texts = append(texts, wire.Body(s.in.Bytes()[st.off:st.off+st.size]))
		case st.typ == wire.Bind && st.stmt != nil:
			text, _, _ := wire.CString(st.stmt.body)
			texts = append(texts, text)
		}
	}
	s.defaultsUse = setting.UseOfDefaults(bytes.Join(texts, []byte(";")), brought)
}

// requireOwnDefaults makes r a request for a connection that has the client's startup settings.
func (s *session) requireOwnDefaults(r *pool.Request) {
	params := slices.Clone(r.Login.Params)
	for _, name := range sortedKeys(s.settings.Brought) {
		params = append(params, wire.Param{Name: name, Value: s.settings.Brought[name]})
	}
	r.Login.Params, r.Fingerprint = params, fingerprint(r.Login.User, params)
}

// putBack restores the client's defaults of settings that the batch has reset in a transaction.
// Outside a transaction, that waits for the next statement.
func (s *session) putBack() error {
	c := &s.cycle
	resets := c.class.Reset != route.ResetNone
	if !resets && s.defaultsUse != setting.IgnoresDefaults && c.runs && !c.nothing() {
		// The class may not name what was reset, so ask for all of them once the session is idle.
		s.touched = route.Union(s.touched, strings.Join(sortedKeys(s.settings.Brought), " "))
	}
	if c.ready != wire.InTx || !resets && s.defaultsUse == setting.IgnoresDefaults && c.class.Sets == "" || !c.runs || c.nothing() {
		return nil
	}
	names := s.straying()
	command := !c.class.Multi && (resets || c.class.Reason == route.ReasonSetting && c.class.Name != "") // one SET or RESET
	switch {
	case !resets && s.defaultsUse == setting.IgnoresDefaults: // only a function can have reset something
		called := strings.Fields(c.class.Sets)
		names = slices.DeleteFunc(names, func(n string) bool {
			return c.class.Multi || c.class.Reason == route.ReasonSetting || !slices.Contains(called, n)
		})
	case command && c.class.Name != "":
		names = slices.DeleteFunc(names, func(n string) bool { return n != c.class.Name })
	}
	if len(names) > 0 && !command {
		var err error
		if names, err = s.askWhichAreReset(names); err != nil {
			return err
		}
	}
	if len(names) == 0 {
		return nil
	}
	class := c.class // the cycle is replaced while the proxy asks
	_, err := s.stateAfter(func() {
		s.cycle.telling = true
		for _, name := range names {
			base, _ := s.settings.Base(name)
			// The assignment must last as long as the reset. Where the session's value is its
			// default, a lasting one is right in either case.
			lasts := resets || slices.Contains(strings.Fields(class.Sets), name) || !class.Local && s.settings.Of(name) == base
			if lasts {
				s.askInside(setting.Assign(name, base))
			} else {
				s.askInside(setting.AssignLocal(name, base))
			}
		}
	})
	return err
}

// askWhichAreReset returns those of names that have the connection's default. A custom setting is
// not in pg_settings; its default is the empty string.
func (s *session) askWhichAreReset(names []string) (reset []string, err error) {
	err = s.askBeforeBatch(func() error {
		list, err := s.askValue("SELECT pg_catalog.string_agg(n, ' ') FROM pg_catalog.unnest('{" + strings.Join(names, ",") + "}'::pg_catalog.text[]) AS s(n)" +
			" WHERE COALESCE((SELECT source OPERATOR(pg_catalog.<>) 'session' FROM pg_catalog.pg_settings WHERE pg_catalog.lower(name) OPERATOR(pg_catalog.=) n)," +
			" pg_catalog.current_setting(n, true) OPERATOR(pg_catalog.=) '')")
		reset = strings.Fields(list)
		return err
	})
	return reset, err
}
