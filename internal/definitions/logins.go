package definitions

import (
	"errors"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/auth"
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
)

// logins are those that names can be looked up with: of the users whom a server has let in.
type logins struct {
	byUser map[string]login
	count  uint64
}

type login struct {
	backend.Login
	sequence uint64 // the greater, the later it was used
}

// add takes in one that a client has come with. It reports whether there was none.
func (l *logins) add(x backend.Login) (first bool) {
	if first = len(l.byUser) == 0; first {
		l.byUser = make(map[string]login)
	}
	l.count++
	l.byUser[x.User] = login{x, l.count}
	return first
}

// mostRecent returns the one that was used last: the likeliest to be let in again.
func (l *logins) mostRecent() (x backend.Login, ok bool) {
	at := uint64(0)
	for _, y := range l.byUser {
		if y.sequence > at {
			x, at = y.Login, y.sequence
		}
	}
	return x, at > 0
}

// drop forgets one that is refused: its role is dropped, or may not connect any more, or has
// another password. Who comes with a better one brings it back.
func (l *logins) drop(x backend.Login) {
	if l.byUser[x.User].Login.Password == x.Password {
		delete(l.byUser, x.User)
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
