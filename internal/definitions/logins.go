package definitions

import (
	"errors"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/auth"
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
)

// logins holds, for each user, the last login that a server accepted. Catalog loads connect with
// these logins if the monitoring role cannot.
type logins struct {
	byUser map[string]login
	count  int64

	monitorRefused bool // a server has refused the monitoring role in this database
}

type login struct {
	backend.Login
	sequence int64 // higher for more recent logins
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
	var at int64
	for _, y := range l.byUser {
		if !ok || y.sequence > at {
			x, at, ok = y.Login, y.sequence, true
		}
	}
	return x, ok
}

// postpone puts a login with which a load failed behind all others, so that one role, for example
// at its connection limit, cannot keep the others without a catalog.
func (l *logins) postpone(x backend.Login) {
	if y, ok := l.byUser[x.User]; ok {
		l.count++
		l.byUser[x.User] = login{y.Login, -l.count}
	}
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
