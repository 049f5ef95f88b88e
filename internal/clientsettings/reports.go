package clientsettings

import (
	"maps"
	"slices"
	"strings"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/setting"
	"github.com/lsnproxy/lsnproxy/wire"
)

// RecordReport records the new value of a parameter whose ParameterStatus message is
// forwarded to the client immediately.
func (s *State) RecordReport(name, value string) {
	s.Syntax.ApplyParameter(name, value)
	s.SetReported(strings.ToLower(name), value)
}

// SetReported records the value of a parameter that has been, or is about to be, reported to
// the client.
func (s *State) SetReported(name, value string) {
	if base, known := s.Current.Base(name); known && base == value {
		delete(s.Reported, name)
		return
	}
	if s.Reported == nil {
		s.Reported = make(map[string]string)
	}
	s.Reported[name] = value
}

// LastReported returns the value of a parameter that was last reported to the client. The second
// result is false if servers do not send ParameterStatus for that parameter.
func (s *State) LastReported(name string) (value string, reported bool) {
	if value, reported = s.Reported[name]; reported {
		return value, true
	}
	if _, reported = s.Current.Begun[name]; !reported {
		return "", false
	}
	return s.Current.Base(name)
}

// reportedParamNames returns the sorted names of all parameters that have been reported to the
// client.
func (s *State) reportedParamNames() []string {
	names := slices.Collect(maps.Keys(s.Current.Begun))
	for name := range s.Reported {
		if _, ok := s.Current.Begun[name]; !ok {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names
}

// Revert is called after a connection was lost together with parameter changes that
// the client had already been told about. It undoes those changes, and returns the ParameterStatus
// messages that tell the client the restored values.
func (s *State) Revert() (messages []byte) {
	s.Dirty, s.InTxn = "", Unchanged
	for _, name := range s.reportedParamNames() {
		current := s.Current.Of(name)
		if reported, _ := s.LastReported(name); current == reported || name == "in_hot_standby" {
			continue
		}
		s.RecordReport(setting.ReportedName(name), current)
		messages = wire.AppendParameterStatus(messages, setting.ReportedName(name), current)
	}
	return messages
}

// deferredReports holds parameter changes that are reported to the client just before ReadyForQuery.
type deferredReports struct {
	messages []byte
	params   map[string]string // parameters that may have changed, with the values last sent to the client
}

// HasDeferred reports whether AppendReadyForQuery may have something to report.
func (s *State) HasDeferred() bool { return s.deferred != nil }

// HasDeferredParams is like HasDeferred, but ignores DeferMessages.
func (s *State) HasDeferredParams() bool { return s.deferred != nil && len(s.deferred.params) > 0 }

func (s *State) ensureDeferred() *deferredReports {
	if s.deferred == nil {
		s.deferred = &deferredReports{params: make(map[string]string)}
	}
	return s.deferred
}

// DeferMessages keeps ParameterStatus messages for the end of the response.
func (s *State) DeferMessages(messages []byte) {
	if messages != nil {
		s.ensureDeferred().messages = append(s.ensureDeferred().messages, messages...)
	}
}

// DeferIfNeeded reports whether a ParameterStatus from c must be withheld until the end of the batch,
// and if so records the value that the client currently has. A report is withheld if the proxy's
// own Sync caused it (the forwarded argument is false), or if RESET on this connection may give a
// value other than the session's default.
func (s *State) DeferIfNeeded(c *backend.Conn, name string, forwarded bool) bool {
	name = strings.ToLower(name)
	// If the client sent settings at startup, defer every ParameterStatus message so that the
	// messages stay in order.
	if !forwarded || s.Current.Brought != nil || s.connDefaultDiffers(c, name) {
		s.deferReport(name)
	}
	return s.isDeferred(name)
}

func (s *State) isDeferred(name string) (ok bool) {
	if s.deferred != nil {
		_, ok = s.deferred.params[name]
	}
	return ok
}

func (s *State) deferReport(name string) {
	if !s.isDeferred(name) {
		s.ensureDeferred().params[name], _ = s.LastReported(name)
	}
}

// AppendReadyForQuery appends the deferred ParameterStatus messages and ReadyForQuery.
func (s *State) AppendReadyForQuery(p []byte, status byte) []byte {
	if d := s.deferred; d != nil {
		p, s.deferred = append(p, d.messages...), nil
		for _, name := range slices.Sorted(maps.Keys(d.params)) {
			if now, _ := s.LastReported(name); now != d.params[name] {
				p = wire.AppendParameterStatus(p, setting.ReportedName(name), now)
			}
		}
	}
	return wire.AppendReadyForQuery(p, status)
}
