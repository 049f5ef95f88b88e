package prepared

import (
	"sync/atomic"
	"testing"
)

func body(sql string) []byte { return append([]byte(sql), 0, 0, 0) }

func TestSharing(t *testing.T) {
	type parse struct {
		context, sql string
		ddlCount     uint64
	}
	for _, tt := range []struct {
		name          string
		first, second parse
		shared        bool
	}{
		{"same", parse{"a", "select 1", 0}, parse{"a", "select 1", 0}, true},
		{"other text", parse{"a", "select 1", 0}, parse{"a", "select 2", 0}, false},
		{"other settings", parse{"a", "select 1", 0}, parse{"b", "select 1", 0}, false},
		{"DDL in between", parse{"a", "select 1", 0}, parse{"a", "select 1", 1}, false},
		{"time of the Parse", parse{"a", "select 'now'::date", 0}, parse{"a", "select 'now'::date", 0}, false},
		{"OID at the Parse", parse{"a", "select 't'::regclass", 0}, parse{"a", "select 't'::regclass", 0}, false},
	} {
		r := NewRegistry(new(atomic.Int64))
		first := r.Acquire(tt.first.context, nil, body(tt.first.sql), tt.first.ddlCount)
		second := r.Acquire(tt.second.context, nil, body(tt.second.sql), tt.second.ddlCount)
		if (first == second) != tt.shared || (first.Name == second.Name) != tt.shared {
			t.Errorf("%s: got %s and %s", tt.name, first.Name, second.Name)
		}
	}
}

// The limit on stored statements relies on this count, so it must have each text once, and return to zero.
func TestStoredBytes(t *testing.T) {
	var stored atomic.Int64
	r := NewRegistry(&stored)
	a, b, text := NewSet(r), NewSet(r), body("select 1")
	entry := len("s") + entryOverhead
	expect := func(after string, total, inA int) {
		t.Helper()
		if int(stored.Load()) != total || a.Bytes() != inA {
			t.Errorf("after %s: %d bytes in all and %d in the session, want %d and %d", after, stored.Load(), a.Bytes(), total, inA)
		}
	}
	a.Remember("s", r.Acquire("", nil, text, 0))
	b.Remember("s", r.Acquire("", nil, text, 0))
	expect("two Parses", 2*entry+len(text), entry+len(text))
	a.Remember("s", r.Acquire("", nil, text, 0))
	expect("a Parse under the same name", 2*entry+len(text), entry+len(text))
	a.ChangeSearchPath(Context{Key: "other"}, func() {})
	expect("a change of the search path", 2*entry+len(text), entry+len(text))
	a.Forget("s")
	expect("Close", entry+len(text), 0)
	b.ForgetNamed()
	expect("DEALLOCATE ALL", 0, 0)
	if len(r.byBody)+len(r.bodies) != 0 {
		t.Errorf("the registry keeps %d statements and %d texts", len(r.byBody), len(r.bodies))
	}
}

func TestStatementKeepsResultType(t *testing.T) {
	r := NewRegistry(new(atomic.Int64))
	withType := func(context, result string) *Statement {
		st := r.Acquire(context, nil, body("select * from t"), 0)
		st.StoreTypes("\x00\x00", result, 1, 1)
		return st
	}
	other := withType("new", "text")
	for name, replace := range map[string]func(*Set){
		"search path": func(s *Set) { s.ChangeSearchPath(Context{Key: "new", PrivateKey: "private"}, func() {}) },
		"take-over": func(s *Set) {
			exported := s.Export(0)
			exported[0].ParseContext = "new"
			s.ForgetNamed()
			s.Restore(exported, 0)
		},
	} {
		s := NewSet(r)
		s.Remember("s", withType("old", "int"))
		replace(&s)
		if st := s.Named("s"); st == other || st.StoreTypes("\x00\x00", "text", 1, 1) || !st.StoreTypes("\x00\x00", "int", 1, 1) {
			t.Errorf("%s: the statement has lost its result type", name)
		}
	}
}

func TestParseUnnamed(t *testing.T) {
	var s Set
	s.Remember("", s.ParseUnnamed("", body("select 1"), 0, false))
	first, id := s.Unnamed, s.Unnamed.ID
	if st := s.ParseUnnamed("", body("select 1"), 0, true); st == first || first.ID != id {
		t.Error("a statement that may be in use was changed")
	}
	if st := s.ParseUnnamed("", body("select 1"), 0, false); st != first || st.ID == id {
		t.Error("the same text must use the same struct under a new ID")
	}
}
