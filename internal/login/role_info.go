package login

import (
	"context"
	"fmt"

	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/auth"
)

// Role is what a server reports about a role, for checking how its clients can log in.
type Role struct {
	Exists   bool
	MayLogin bool        // the role has LOGIN, and its VALID UNTIL has not passed
	Readable bool        // the proxy may read password hashes
	Method   auth.Method // the kind of the role's password hash; "" if it has none or the hash is not readable
}

// LookUpRole connects to the server at address with the given login, and looks up the user's role
// in the same way as a client's login does. The lookup argument is the value of the setting
// auth.lookup, which says how to read password hashes.
func LookUpRole(ctx context.Context, address string, login backend.Login, lookup, user string) (role Role, err error) {
	login.Params = lookupParams(lookup)
	line, err := backend.OpenInternal(ctx, address, login)
	if err != nil {
		return role, err
	}
	defer line.Close()
	rows, err := line.Ask(ctx, setCatalogPath+"SELECT rolcanlogin AND (rolvaliduntil > pg_catalog.now()) IS NOT FALSE FROM pg_catalog.pg_roles WHERE rolname = "+quoteLiteral(user))
	if err != nil || len(rows) == 0 {
		return role, err
	}
	role.Exists, role.MayLogin = true, rows[0][0] == "t"
	var statement hashStatement
	query := func(sql string) ([][]string, error) { return line.Ask(ctx, sql) }
	if err := statement.prepareHashQuery(lookup, query); err != nil {
		return role, fmt.Errorf("auth.lookup: %w", err)
	}
	role.Readable = statement.prepared
	if !statement.prepared {
		return role, nil
	}
	rows, err = statement.execute([]string{user}, query)
	if err != nil {
		return role, fmt.Errorf("auth.lookup: %w", err)
	}
	if len(rows) == 1 && len(rows[0]) == 4 {
		v, _ := auth.ParseVerifier(rows[0][3]) // an invalid hash counts as none
		role.Method = v.Method()
	}
	return role, nil
}
