package definitions

import (
	"context"
	"testing"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/walstream"
)

// A database name that a client made up must not cause repeated load attempts.
func TestNoLoadWithoutLogin(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	k := New(ctx, Options{Stream: walstream.New(walstream.Options{})}) // these options lack everything that a load needs
	t.Cleanup(func() { cancel(); k.Wait() })
	d := k.Database("there_is_none")
	d.startFullLoad()
	if d.mu.loading {
		t.Error("a load started without a login")
	}
}

// TestLogins checks that the most recent login is tried first, and that a refused login is not
// tried again until a client logs in as that user again.
func TestLogins(t *testing.T) {
	var l logins
	expect := func(want string) {
		t.Helper()
		x, ok := l.mostRecent()
		if got := x.User + x.Password; got != want || ok != (want != "") {
			t.Errorf("%q, %v; want %q", got, ok, want)
		}
	}
	expect("")
	for i, user := range []string{"a", "b", "c", "a"} {
		if first := l.add(backend.Login{User: user}); first != (i == 0) {
			t.Errorf("login %d is the first: %v", i, first)
		}
	}
	for _, want := range []string{"a", "c", "b", ""} {
		expect(want)
		l.drop(backend.Login{User: want})
	}
	if !l.add(backend.Login{User: "a", Password: "new"}) {
		t.Error("add did not report an empty set after all logins were dropped")
	}
	l.drop(backend.Login{User: "a"})
	expect("anew")
}
