package pgops

import (
	"context"
	"net"
	"slices"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5"
	"golang.org/x/sys/unix"

	"github.com/lsnproxy/lsnproxy/internal/servers"
)

// connectTimeout applies if a connection string has no connect_timeout.
const connectTimeout = 10 * time.Second

// pgxKeywords are the libpq keywords that pgx understands. It would send any other to the server as
// a setting.
var pgxKeywords = []string{
	"host", "port", "user", "password", "passfile", "dbname", "connect_timeout", "options", "service", "servicefile",
	"sslmode", "sslcert", "sslkey", "sslrootcert", "sslpassword", "sslsni", "sslnegotiation", "channel_binding", "target_session_attrs", "krbsrvname",
}

// Connect opens a connection with a libpq connection string. replication is the startup parameter of
// that name, or "" for an ordinary connection. The connection fails about 15 seconds after the
// server has become unreachable.
func Connect(ctx context.Context, c Conninfo, applicationName, replication string) (*pgx.Conn, error) {
	known := slices.DeleteFunc(slices.Clone(c), func(k Keyword) bool { return !slices.Contains(pgxKeywords, k.Name) })
	address := c.Get("hostaddr")
	if address != "" && c.Get("host") == "" {
		known = append(known, Keyword{Name: "host", Value: address})
	}
	config, err := pgx.ParseConfig(known.String())
	if err != nil {
		return nil, err
	}
	if net.ParseIP(address) != nil {
		config.LookupFunc = func(context.Context, string) ([]string, error) { return []string{address}, nil }
	}
	if config.ConnectTimeout == 0 {
		config.ConnectTimeout = connectTimeout
	}
	config.DialFunc = (&net.Dialer{
		KeepAliveConfig: net.KeepAliveConfig{Enable: true, Idle: 5 * time.Second, Interval: 2 * time.Second, Count: 5},
		Control: func(_, _ string, c syscall.RawConn) error {
			return c.Control(func(fd uintptr) {
				_ = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, 15000) // fails on a Unix-domain socket
			})
		},
	}).DialContext
	config.RuntimeParams["application_name"] = applicationName
	if replication != "" {
		config.RuntimeParams["replication"] = replication
	}
	return servers.ConnectInternal(ctx, config)
}
