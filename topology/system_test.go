package topology

import "testing"

func TestChooseSystem(t *testing.T) {
	down, follower1, leader1, follower2, leader2 := SystemVote{}, SystemVote{1, false}, SystemVote{1, true}, SystemVote{2, false}, SystemVote{2, true}
	for name, c := range map[string]struct {
		votes            []SystemVote
		remembered, want uint64
	}{
		"no server has responded":          {[]SystemVote{down, down}, 1, 0},
		"a stray leader":                   {[]SystemVote{leader2, follower1, follower1}, 0, 1},
		"a tie goes to the leader":         {[]SystemVote{follower2, leader1}, 0, 1},
		"and then to the first":            {[]SystemVote{down, down, leader2, leader1}, 0, 2},
		"a tie with the remembered system": {[]SystemVote{leader2, follower1}, 1, 1},
		"an empty cluster starts first":    {[]SystemVote{leader2, down, down}, 1, 1},
		"old followers start first":        {[]SystemVote{down, follower2, follower2}, 1, 1},
		"a new cluster":                    {[]SystemVote{leader2, follower2, down}, 1, 2},
		"a new single server":              {[]SystemVote{leader2}, 1, 2},
	} {
		if got := ChooseSystem(c.votes, c.remembered); got != c.want {
			t.Errorf("%s: chose %d, want %d", name, got, c.want)
		}
	}
}
