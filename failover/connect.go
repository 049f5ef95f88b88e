package failover

import (
	"context"
	"strconv"

	"github.com/jackc/pgx/v5"

	"github.com/lsnproxy/lsnproxy/internal/servers"
)

// parameters are startup parameters. An empty value counts as absent.
type parameters map[string]string

// connect opens a connection to a node, with additional startup parameters.
func (r *Runner) connect(ctx context.Context, address string, extra parameters) (*pgx.Conn, error) {
	name, host, port, err := servers.SplitAddress(address)
	if err != nil {
		return nil, err
	}
	c, err := pgx.ParseConfig(baseConninfo)
	if err != nil {
		return nil, err
	}
	number, err := strconv.ParseUint(port, 10, 16)
	if err != nil {
		return nil, err
	}
	c.Host, c.Port, c.Fallbacks, c.LookupFunc = host, uint16(number), nil, servers.LookupHost
	login := r.login.Load()
	c.User, c.Password, c.Database = login.User, login.Password, r.o.Database
	dial := r.conns.newTrackingDialer(address)
	c.DialFunc, c.AfterNetConnect = login.TLS.Dialer(name, dial), servers.ForbidRemoteCleartext
	// The health check reads default_transaction_read_only to find out whether the server is fenced.
	c.RuntimeParams = parameters{"application_name": "lsnproxy-failover", "default_transaction_read_only": servers.Inherit}
	for key, value := range extra {
		if value != "" {
			c.RuntimeParams[key] = value
		}
	}
	conn, err := connectWithFallback(ctx, c)
	if err == nil || !login.TLS.Optional(name, err) {
		return conn, err
	}
	c.DialFunc = dial
	conn, plainErr := connectWithFallback(ctx, c)
	return conn, servers.ChooseLoginError(err, plainErr)
}

// baseConninfo is parsed to get an initial configuration, because pgx accepts only configurations
// that it has parsed. It overrides the PG* environment variables.
const baseConninfo = `host=/ port=5432 user=x dbname=x passfile=/dev/null sslmode=disable sslcert='' sslkey='' sslrootcert=''
 connect_timeout=0 target_session_attrs=any channel_binding=prefer require_auth='' min_protocol_version=3.0 max_protocol_version=3.0`
