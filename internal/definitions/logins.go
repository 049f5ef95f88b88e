package definitions

import (
	"errors"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/auth"
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
)

// logins are those that names can be looked up with: of the users whom a server has let in.
type logins struct {
	of    map[string]login
	count uint64
}

type login struct {
	backend.Login
	at uint64 // the greater, the later it was used
}

// note takes in one that a client has come with. It reports whether there was none.
func (l *logins) note(x backend.Login) (first bool) {
	if first = len(l.of) == 0; first {
		l.of = make(map[string]login)
	}
	l.count++
	l.of[x.User] = login{x, l.count}
	return first
}

// last returns the one that was used last: the likeliest to be let in again.
func (l *logins) last() (x backend.Login, ok bool) {
	at := uint64(0)
	for _, y := range l.of {
		if y.at > at {
			x, at = y.Login, y.at
		}
	}
	return x, at > 0
}

// drop forgets one that is refused: its role is dropped, or may not connect any more, or has
// another password. Who comes with a better one brings it back.
func (l *logins) drop(x backend.Login) {
	if l.of[x.User].Login.Password == x.Password {
		delete(l.of, x.User)
	}
}

// Refuses reports whether an error says that this login will not do, and another may.
func Refuses(err error) bool {
	if errors.Is(err, auth.ErrNoKeys) {
		return true
	}
	switch code := backend.ErrorOf(err).Code; code {
	case sqlstate.InvalidAuthorization, sqlstate.InvalidPassword, sqlstate.InsufficientPrivilege:
		return true
	}
	return false
}
