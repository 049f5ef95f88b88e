package backend

import (
	"context"
	"path"
	"strconv"

	"github.com/lsnproxy/lsnproxy/internal/servers"
	"github.com/lsnproxy/lsnproxy/topology"
)

// bindingQuery returns the path of pg_class (OID 1259), whose directory is named after the database's
// OID, and whether the server is a standby. It does not read pg_database, which some sites hide from
// their roles. Like servers.IdentityQuery, it does not depend on the session's settings.
const bindingQuery = "SET TRANSACTION ISOLATION LEVEL READ COMMITTED; SET LOCAL statement_timeout = 0;" +
	" SELECT pg_catalog.pg_relation_filepath('1259'::pg_catalog.regclass), pg_catalog.pg_is_in_recovery()"

// loadBinding sets c.DatabaseOID and c.Role. If the role may not run the query, the OID stays unknown.
func (c *Conn) loadBinding(ctx context.Context, h *servers.Conn) error {
	rows, err := runQueryWithContext(ctx, h, bindingQuery)
	var standby bool
	switch {
	case Refused(err) && !Unavailable(err):
		standby = h.ServerParams["in_hot_standby"] == "on"
	case err != nil:
		return err
	case len(rows) != 1 || len(rows[0]) != 2:
		return errUnexpectedResult
	default:
		oid, _ := strconv.ParseUint(path.Base(path.Dir(rows[0][0])), 10, 32)
		c.DatabaseOID, standby = uint32(oid), rows[0][1] == "t"
	}
	c.Role = topology.RoleLeader
	if standby {
		c.Role = topology.RoleFollower
	}
	return nil
}
