package session

import (
	"reflect"
	"slices"
	"testing"

	"github.com/lsnproxy/lsnproxy/internal/checkout"
	"github.com/lsnproxy/lsnproxy/internal/clientsettings"
	"github.com/lsnproxy/lsnproxy/internal/held"
	"github.com/lsnproxy/lsnproxy/internal/sqltext"
	"github.com/lsnproxy/lsnproxy/internal/txn"
	"github.com/lsnproxy/lsnproxy/reactor"
	"github.com/lsnproxy/lsnproxy/route"
)

// The shortcut is a second read path. A session field that it ignores by mistake gives wrong results
// without any error, so every field must be listed in one of the two functions below.

// shortcutGuards returns the fields that keep a session off the shortcut unless they have their usual value.
func shortcutGuards(s *session) []any {
	return []any{
		&s.db, &s.config, &s.settings.Syntax, &s.settings.Dirty,
		&s.settings.DefaultSerializable, &s.statements.UnnamedTooLong, &s.held.Pins, &s.held.RecheckPins, &s.txn,
		&s.held.UnresolvedOnLostConn, &s.checkingTermination, &s.terminated,
	}
}

// shortcutNonGuards returns all other fields, grouped by the reason why they need no guard.
func shortcutNonGuards(s *session) map[string][]any {
	return map[string][]any{
		"tested by Try before the guards": {&s.ended, &s.waiter, &s.requestState},
		"fixed after login": {
			&s.srv, &s.loopState, &s.loop, &s.client, &s.connectedAt, &s.id, &s.authenticated, &s.loggedIn,
			&s.pid, &s.cancelKey, &s.readOnlyEndpoint, &s.proxied, &s.user, &s.held.Counters,
		},
		"changed by a reload, which the guard on the configuration detects": {&s.poolMode},
		"used or updated by the shortcut as by a task": {
			&s.source, &s.readOnly, &s.policy, &s.token, &s.affinity, &s.held.Conn, &s.held.Group, &s.held.OnLeader,
			&s.settings.Current, &s.statements, &s.traffic, &s.requestStart, &s.idleSince, &s.servingRequest, &s.lastRoute,
		},
		"used only in a transaction or with a held connection, when Try finds request state and declines": {
			&s.settings.InTxn, &s.held.Epoch, &s.held.Unresolved, &s.dryRunTxn,
		},
		"used only while a task runs": {&s.dedicatedTask, &s.atBarrier, &s.hungUpAt, &s.hangUpProbed},
		"not affected by a simple read, and not needed to route one": {
			&s.held.SequenceClaim, &s.held.DDLCatalogLoad, &s.settings.Reported, &s.settings.ParseContext, &s.settings.SearchPath,
			&s.settings.Timeouts, &s.noCursorBuffering, &s.noHandOver,
		},
	}
}

// unlistedFields returns the names of the fields of the struct v that no pointer in listed points
// to. A struct counts as listed if all of its fields are, apart from those that only another package can see.
func unlistedFields(v reflect.Value, listed []any) (names []string) {
	for field, value := range v.Fields() {
		switch {
		case slices.ContainsFunc(listed, func(p any) bool {
			pointer := reflect.ValueOf(p)
			return pointer.Pointer() == value.UnsafeAddr() && pointer.Type().Elem() == field.Type
		}):
		case !field.IsExported() && field.PkgPath != reflect.TypeFor[session]().PkgPath():
		case field.Type == reflect.TypeFor[held.State](), field.Type == reflect.TypeFor[clientsettings.State](),
			field.Type.Kind() == reflect.Struct && field.Type.PkgPath() == reflect.TypeFor[session]().PkgPath():
			names = append(names, unlistedFields(value, listed)...)
		default:
			names = append(names, v.Type().Name()+"."+field.Name)
		}
	}
	return names
}

func TestShortcutConsidersEveryField(t *testing.T) {
	s := new(session)
	var nonGuards []any
	for _, fields := range shortcutNonGuards(s) {
		nonGuards = append(nonGuards, fields...)
	}
	v := reflect.ValueOf(s).Elem()
	for _, name := range unlistedFields(v, append(shortcutGuards(s), nonGuards...)) {
		t.Errorf("decide whether %s can affect a read on the shortcut, then list it in this file", name)
	}
	// Control: fields that are left out are reported.
	if got := unlistedFields(v, nonGuards); len(got) < len(shortcutGuards(s))-1 { // one guard is part of a listed field
		t.Errorf("without the guards, only %v are reported", got)
	}
}

// TestShortcutGuards checks that each field that is listed as a guard really is one.
func TestShortcutGuards(t *testing.T) {
	for i := range shortcutGuards(new(session)) {
		s := &session{srv: new(Server), client: new(reactor.Conn)}
		s.srv.config.Store(new(activeConfig))
		s.db, s.config, s.settings.Syntax, s.source = new(database), s.srv.options(), sqltext.DefaultSyntax, checkout.NewSource(nil, nil)
		if !s.shortcutEligible() || !s.canContinueNormally() {
			t.Fatal("an ordinary session is not eligible for the shortcut")
		}
		switch v := reflect.ValueOf(shortcutGuards(s)[i]).Elem(); {
		case v.Type() == reflect.TypeFor[txn.Txn]():
			s.txn.RecordDDL(&route.Class{Drop: true})
		case !v.IsZero():
			v.SetZero()
		case v.Kind() == reflect.Bool:
			v.SetBool(true)
		case v.Kind() == reflect.String:
			v.SetString("changed")
		case v.Kind() == reflect.Pointer:
			v.Set(reflect.New(v.Type().Elem()))
		default:
			v.SetUint(1)
		}
		if s.shortcutEligible() && s.canContinueNormally() {
			t.Errorf("the session stays eligible for the shortcut after a change of guard %d", i)
		}
	}
}
