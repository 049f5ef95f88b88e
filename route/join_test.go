package route

import (
	"reflect"
	"testing"
)

// unmergedFields lists, with the reason, the fields of Class whose value Join need not keep. Join
// must keep the value of every other field.
var unmergedFields = map[string]string{
	"Kind": "several statements are a write", "Reason": "that they are several", "At": "the second", "Name": "one statement's",
	"Plain": "of a BEGIN and nothing else", "Bare": "both have to be", "Listen": "both have to be", "Releases": "both have to be",
	"SetsOnly": "of one query", "Savepoint": "one statement's", "Footprint": "the union: see TestFootprint",
	"Prepared": "any, since the other may deal with what is left",
}

// TestJoin checks that a joined class has every effect of either statement. It iterates over all
// fields of Class, so it finds a new field that Join omits.
func TestJoin(t *testing.T) {
	for i := range reflect.TypeFor[Class]().NumField() {
		name := reflect.TypeFor[Class]().Field(i).Name
		var one, other Class
		set := reflect.ValueOf(&one).Elem().Field(i)
		switch set.Kind() {
		case reflect.Bool:
			set.SetBool(true)
		case reflect.String:
			set.SetString("x")
		case reflect.Int:
			set.SetInt(1)
		case reflect.Struct:
		default:
			set.SetUint(1)
		}
		for _, both := range []Class{Join(one, other), Join(other, one), Join(one, one)} {
			got := reflect.ValueOf(both).Field(i)
			if !both.Multi || both.Kind != Write || both.Reason != ReasonMultiple {
				t.Errorf("%s: %+v is not a class of several statements", name, both)
			}
			if _, exempt := unmergedFields[name]; !exempt && !got.Equal(set) {
				t.Errorf("%s: joined it is %v, not %v", name, got, set)
			}
		}
	}
}

// TestJoinSpecialFields checks the fields that Join merges by rules of their own.
func TestJoinSpecialFields(t *testing.T) {
	for _, c := range []struct {
		name       string
		a, b, want Class
	}{
		{"the widest reset", Class{Reset: ResetDiscardAll}, Class{Reset: ResetSettings, Name: "x"}, Class{Reset: ResetDiscardAll}},
		{"several DEALLOCATE", Class{Reset: ResetDeallocate, Name: "x"}, Class{Reset: ResetDeallocate, Name: "y"}, Class{Reset: ResetDeallocateAll}},
		{"names of statements", Class{Prepared: PreparedExecute, Name: "x"}, Class{}, Class{Prepared: PreparedAny}},
		{"SHOW and SHOW", Class{Bare: true}, Class{Bare: true}, Class{Bare: true}},
		{"SHOW and a query", Class{Bare: true}, Class{}, Class{}},
		{"LISTEN and NOTIFY", Class{Listen: true}, Class{}, Class{}},
		{"settings", Class{Sets: "b"}, Class{Sets: "a"}, Class{Sets: "a b"}},
		{"SET LOCAL of a custom setting", Class{Local: true, Name: "x.y"}, Class{Sets: "a"}, Class{Local: true, Sets: "a x.y"}},
		{"variables", Class{Owns: "\x00wait=1s"}, Class{Owns: "\x00wait=2s"}, Class{Owns: "\x00wait=1s\x00wait=2s"}},
		{"Bind of what was parsed before", Class{Owns: "\x00wait=1s\x00wait=2s"}, Class{Owns: "\x00wait=2s"}, Class{Owns: "\x00wait=1s\x00wait=2s"}},
		{"where the second begins", Class{At: 3}, Class{At: 9}, Class{At: 9}},
		{"where the second of three began", Class{At: 9, Multi: true}, Class{At: 20}, Class{At: 9}},
	} {
		c.want.Kind, c.want.Reason, c.want.Multi = Write, ReasonMultiple, true
		c.want.UserCode, c.want.Ends = true, true // the zero Reason means that the statement could not be parsed
		if got := Join(c.a, c.b); got != c.want {
			t.Errorf("%s: %+v, not %+v", c.name, got, c.want)
		}
	}
}

// TestRunning checks that EXECUTE keeps its kind and name, and gains the effects of the statement
// that it runs.
func TestRunning(t *testing.T) {
	execute := Class{Reason: ReasonSessionState, Prepared: PreparedExecute, Name: "a.b", Nextval: true}
	got := execute.Running(Class{Kind: Write, Reason: ReasonSetting, Local: true, Name: "x.y", Signals: true})
	want := execute
	want.Multi, want.Sets, want.Signals = true, "x.y", true
	if got != want {
		t.Errorf("%+v, not %+v", got, want)
	}
}

func TestLeavesTransactionOpen(t *testing.T) {
	t.Parallel()
	for sql, want := range map[string]bool{
		"begin": true, "start transaction isolation level serializable, read only, deferrable": true,
		"begin; select 1": true, "begin; savepoint a; rollback to a": true, "begin; commit and chain": true, "commit; begin": true,
		"select 1": false, "select 1; select 2": false, "begin; select 1; commit": false, "begin; rollback; select 1": false,
	} {
		if c := Classify([]byte(sql), true, nil); c.LeavesTransactionOpen() != want {
			t.Errorf("%s: want %v", sql, want)
		}
	}
}
