package login

import (
	"testing"
)

// TestAccountReplacedOnlyOnChange checks that an Account survives a response from a follower while
// the leader is briefly unavailable, and one from another backend of the leader with an earlier
// load time. Replacing it would make the existing server connections unusable, and a full server
// accepts no new ones.
func TestAccountReplacedOnlyOnChange(t *testing.T) {
	r := newRoleCache(nil, nil)
	keys := []accountKey{{"app", "app"}}
	store := func(text, started, loaded string) *Account {
		all := make(map[accountKey]*Account)
		r.storeAccounts(all, keys, [][]string{{"1", "t", "f", text, started, loaded, ""}})
		return all[keys[0]]
	}
	first := store("16384 f 5", "1", "5")
	for _, tc := range []struct {
		name, text, started, loaded string
		same                        bool
	}{
		{"a follower", "16384 f 5", "", "9", true},
		{"the leader again", "16384 f 5", "1", "5", true},
		{"another backend of the leader", "16384 f 5", "1", "4", true},
		{"the leader has reloaded", "16384 f 5", "1", "6", false},
		{"a follower shows a new role setting", "16384 f 5 {work_mem=1MB}", "", "9", false},
		{"the leader shows the same setting", "16384 f 5 {work_mem=1MB}", "1", "6", true},
		{"a new leader", "16384 f 5 {work_mem=1MB}", "0", "2", false},
	} {
		next := store(tc.text, tc.started, tc.loaded)
		if (next == first) != tc.same {
			t.Errorf("%s: the same account %v, want %v", tc.name, next == first, tc.same)
		}
		first = next
	}
}
