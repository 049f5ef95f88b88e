package placement_test

import (
	"testing"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/placement"
)

// TestStrictness checks that the combination of two levels is the weakest level with the guarantees
// of both.
func TestStrictness(t *testing.T) {
	const (
		bounded = 1 << iota
		own
		throughThisProxy
		throughAnyProxy
		told
		committed
	)
	keeps := [placement.LevelCount]int{
		placement.LevelEventual: 0,
		placement.LevelBounded:  bounded,
		placement.LevelSession:  own,
		placement.LevelService:  own | throughThisProxy,
		placement.LevelAuto:     own | throughThisProxy | throughAnyProxy,
		placement.LevelStrong:   own | throughThisProxy | throughAnyProxy | told | bounded,
		placement.LevelLeader:   own | throughThisProxy | throughAnyProxy | told | bounded | committed,
	}
	for a := range placement.Level(placement.LevelCount) {
		for b := range placement.Level(placement.LevelCount) {
			both := placement.CombineLevels(a, b)
			if need := keeps[a] | keeps[b]; keeps[both]&need != need {
				t.Errorf("%v and %v are %v, which does not keep both", a, b, both)
			}
			for less := range placement.Level(placement.LevelCount) {
				if need := keeps[a] | keeps[b]; keeps[less]&need == need && keeps[less]&^keeps[both] == 0 && less != both {
					t.Errorf("%v and %v are %v, where %v would do", a, b, both, less)
				}
			}
		}
	}
}

func TestJoinedPolicies(t *testing.T) {
	second := placement.Policy{Level: placement.LevelBounded, MaxAge: time.Second, Spent: placement.FallbackStale, NoFollower: placement.FallbackStale}
	both := second
	both.MaxBytes = 1 << 20
	minute := placement.Policy{Level: placement.LevelBounded, MaxAge: time.Minute, MaxBytes: 1 << 20, Spent: placement.FallbackStale, NoFollower: placement.FallbackError}
	session, eventual := placement.Policy{}, placement.Policy{Level: placement.LevelEventual, MaxAge: time.Hour, Wait: time.Hour}
	for _, c := range []struct {
		p, q, want placement.Policy
		exceeds    bool // whether p exceeds q
	}{
		{session, session, session, false},
		{session, eventual, session, true},
		{eventual, session, placement.Policy{MaxAge: time.Hour, Wait: time.Hour}, false},
		{second, minute, placement.Policy{Level: placement.LevelBounded, MaxAge: time.Second, MaxBytes: 1 << 20, Spent: placement.FallbackStale, NoFollower: placement.FallbackError}, true},
		{second, second, second, false},
		{both, second, both, true},
		{second, both, both, false},
		{eventual, second, placement.Policy{Level: placement.LevelBounded, MaxAge: time.Second, Wait: time.Hour}, false},
		{second, session, placement.Policy{Level: placement.LevelStrong, MaxAge: time.Second}, true},
	} {
		if got := c.p.Join(&c.q); got != c.want {
			t.Errorf("%+v and %+v are %+v, want %+v", c.p, c.q, got, c.want)
		}
		if got := c.p.Exceeds(&c.q); got != c.exceeds {
			t.Errorf("%+v exceeds %+v: %v", c.p, c.q, got)
		}
	}
}
