package prepared

import (
	"maps"
	"math"
	"slices"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/sessionstate"
	"github.com/lsnproxy/lsnproxy/wire"
)

// Export returns the statements for a take-over by another process, given the database's count of schema changes.
func (s *Set) Export(ddlCount uint64) (all []sessionstate.Statement) {
	add := func(name string, st *Statement) {
		all = append(all, sessionstate.Statement{
			Name: name, Body: st.portableBody(), ParseContext: st.ParseContext, Settings: st.Settings,
			ResultType: st.resultType.Load(), ParamDescription: st.paramDescription.Load(), Outdated: !st.Unnamed && st.ddlCount != ddlCount,
		})
	}
	if s.Unnamed != nil {
		add("", s.Unnamed)
	}
	for _, name := range slices.Sorted(maps.Keys(s.named)) {
		add(name, s.named[name])
	}
	return all
}

// Restore adds the statements that another process has exported.
func (s *Set) Restore(all []sessionstate.Statement, ddlCount uint64) {
	for i := range all {
		var settings *backend.Settings
		if all[i].Settings != nil {
			settings = all[i].Settings.AtParse
		}
		s.Remember(all[i].Name, s.registry.acquireRestored(&all[i], settings, ddlCount))
	}
}

// outdatedDDLCount marks a handed-over prepared statement that was prepared before the latest
// schema change. It never equals a database's real count of schema changes.
const outdatedDDLCount = math.MaxUint64

// acquireRestored returns the registry entry for a prepared statement that the old process has
// handed over. The statement keeps its recorded result type. If it was prepared before a schema
// change, or the shared entry has another result type, the session gets a private entry.
func (r *Registry) acquireRestored(p *sessionstate.Statement, settings *backend.Settings, ddlCount uint64) *Statement {
	body := p.Body
	if p.ParamDescription != nil && len(*p.ParamDescription) > wire.HeaderLen { // an older process does not put the types there
		body = withBuiltinTypes(body, (*p.ParamDescription)[wire.HeaderLen:])
	}
	if p.Name == "" {
		return NewUnnamed(p.ParseContext, body)
	}
	if p.ResultType != nil && len(*p.ResultType) > maxWholeResultType { // an older process sends all of it
		*p.ResultType = hashResultType(*p.ResultType)
	}
	if !p.Outdated {
		st := r.Acquire(p.ParseContext, settings, body, ddlCount)
		// A session can have the same text under the settings of different transactions.
		sameSettings := settings == nil || st.Settings == nil || maps.Equal(st.Settings.Values, settings.Values)
		if sameSettings && (p.ResultType == nil || storeOnce(&st.resultType, *p.ResultType)) {
			if p.ParamDescription != nil {
				st.paramDescription.CompareAndSwap(nil, p.ParamDescription)
			}
			return st
		}
		r.Release(st)
	}
	st := r.AcquirePrivate(p.ParseContext, settings, body, outdatedDDLCount)
	if p.ResultType != nil {
		st.resultType.Store(p.ResultType)
	}
	if p.ParamDescription != nil {
		st.paramDescription.Store(p.ParamDescription)
	}
	return st
}
