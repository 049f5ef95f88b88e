package failover

import (
	"context"
	"strconv"

	"github.com/jackc/pgx/v5"

	"github.com/lsnproxy/lsnproxy/internal/servers"
)

// connect opens a connection to a node. The replication argument is sent as the startup parameter
// "replication"; the value "database" needs no extra entry in pg_hba.conf.
func (r *Runner) connect(ctx context.Context, address, replication string) (*pgx.Conn, error) {
	// the health check reads default_transaction_read_only to find out whether the server is fenced
	return r.connectWithReadOnly(ctx, address, replication, servers.Inherit)
}

// connectWithReadOnly is like connect, with the given value of default_transaction_read_only.
func (r *Runner) connectWithReadOnly(ctx context.Context, address, replication, readOnly string) (*pgx.Conn, error) {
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
	c.RuntimeParams = map[string]string{"application_name": "lsnproxy-failover", "default_transaction_read_only": readOnly}
	if replication != "" {
		c.RuntimeParams["replication"] = replication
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
