package equivalence

import (
	"context"
	"testing"

	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// connectWithoutProxy returns a Cluster that can play scenes only on its leader.
func connectWithoutProxy(t *testing.T) *Cluster {
	leader := pgtest.Start(t, pgcluster.Options{Settings: Settings}).Leader().Addr()
	c, err := Connect(t.Context(), leader, nil, leader)
	pgtest.Must(t, err)
	t.Cleanup(func() { c.Close(context.Background()) })
	return c
}

// TestTransactionsAreDeterministic generates and plays each scene twice on the same server. Any difference
// would be wrongly attributed to the proxy.
func TestTransactionsAreDeterministic(t *testing.T) {
	c := connectWithoutProxy(t)
	for seed := range uint64(6) {
		var scenes [2]Scene
		var responses [2]Responses
		for i := range scenes {
			var err error
			scenes[i], responses[i], err = c.playDirectly(t.Context(), GenerateTransactions(seed))
			pgtest.Must(t, err)
			scenes[i].maskTxnValues(responses[i])
		}
		if scenes[0].String() != scenes[1].String() {
			t.Fatalf("seed %d gives two scenes:\n%v\n%v", seed, scenes[0], scenes[1])
		}
		if d := scenes[0].Compare(responses[0], responses[1]); d != nil {
			t.Errorf("seed %d: %v\n%v", seed, d, scenes[0][:d.Step+1])
		}
	}
}

func TestMaskKeepsEqualityOfTimes(t *testing.T) {
	scene := Scene{{Session: 1}, {Session: 1}}
	mask := func(first, second string) Responses {
		r := Responses{{"D now=" + first}, {"D now=" + second}}
		scene.maskTxnValues(r)
		return r
	}
	if d := scene.Compare(mask("1.5", "1.5"), mask("2.5", "2.5")); d != nil {
		t.Errorf("another time: %v", d)
	}
	if scene.Compare(mask("1.5", "1.5"), mask("2.5", "2.6")) == nil {
		t.Error("no difference for a time that changes")
	}
}

// TestDocumentedRefusal checks that the rule accepts no more than the manual allows.
func TestDocumentedRefusal(t *testing.T) {
	const (
		refusal    = `E "SERROR\x00C0A000\x00"`
		repeatable = "begin read only, isolation level repeatable read"
		declare    = "declare c cursor for select 1"
		unlogged   = "select n from tx.cache"
	)
	c := connectWithoutProxy(t)
	for _, test := range []struct {
		before, statement, got string
		want                   bool
	}{
		{repeatable + "; select 1", unlogged, refusal, true},
		{"begin read only; " + declare, unlogged, refusal, true},
		{repeatable, unlogged, refusal, false},
		{"begin read only; select 1", unlogged, refusal, false},
		{"begin read only; " + declare + "; close c", unlogged, refusal, false},
		{"begin; " + declare, unlogged, refusal, false},
		{"begin read only, isolation level serializable; " + declare, unlogged, refusal, false},
		{repeatable + "; select 1", "select n from tx.prices", refusal, false},
		{repeatable + "; select 1", unlogged, `E "SERROR\x00C25001\x00"`, false},
		{repeatable + "; select 1", unlogged, `D "0"`, false},
	} {
		scene := Scene{{1, []message{newQuery(test.before)}}, {1, []message{newQuery(test.statement)}}}
		got, err := c.isDocumentedRefusal(t.Context(), scene, &Difference{Step: 1, Got: test.got})
		if err != nil || got != test.want {
			t.Errorf("%+v: %v, %v", test, got, err)
		}
	}
}
