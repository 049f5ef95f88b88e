package definitions

import (
	"errors"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/auth"
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
)

// logins holds, for each user, the last login that a server accepted. Catalog loads connect with
// these logins.
type logins struct {
	byUser map[string]login
	count  uint64
}

type login struct {
	backend.Login
	sequence uint64 // higher for more recent logins
}

// add stores a client's login, and reports whether the set was empty before.
func (l *logins) add(x backend.Login) (first bool) {
	if first = len(l.byUser) == 0; first {
		l.byUser = make(map[string]login)
	}
	l.count++
	l.byUser[x.User] = login{x, l.count}
	return first
}

// mostRecent returns the login that was used last, which the server is most likely to accept again.
func (l *logins) mostRecent() (x backend.Login, ok bool) {
	at := uint64(0)
	for _, y := range l.byUser {
		if y.sequence > at {
			x, at = y.Login, y.sequence
		}
	}
	return x, at > 0
}

// drop removes a login that the server refused, because its role was dropped, may no longer connect
// or has a new password. The user's next successful login is stored again.
func (l *logins) drop(x backend.Login) {
	if l.byUser[x.User].Login.Password == x.Password {
		delete(l.byUser, x.User)
	}
}

// IsLoginRefused reports whether err means that the server refused this login, so that another login may
// succeed.
func IsLoginRefused(err error) bool {
	if errors.Is(err, auth.ErrNoKeys) {
		return true
	}
	switch code := backend.ErrorOf(err).Code; code {
	case sqlstate.InvalidAuthorization, sqlstate.InvalidPassword, sqlstate.InsufficientPrivilege:
		return true
	}
	return false
}
