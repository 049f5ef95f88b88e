package servers

import (
	"context"
	"net"
	"strings"
	"time"
)

// gssEncRequest is the GSSENCRequest message. A server responds with one byte before any
// authentication, and logs nothing if the client then disconnects.
var gssEncRequest = []byte{0, 0, 0, 8, 0x04, 0xd2, 0x16, 0x30}

// Ping returns nil as soon as the server at address sends anything on a new connection. It
// does not log in, so it succeeds on a server that is too slow to complete a login. It waits up to
// connectTimeout for the host to accept the connection, and then until ctx ends.
func Ping(ctx context.Context, address string, connectTimeout time.Duration) error {
	_, host, port, err := SplitAddress(address)
	if err != nil {
		return err
	}
	network, target := "tcp", net.JoinHostPort(host, port)
	if strings.HasPrefix(host, "/") {
		network, target = "unix", host+"/.s.PGSQL."+port
	}
	connecting, cancel := context.WithTimeout(ctx, connectTimeout)
	defer cancel()
	conn, err := dialServer(connecting, network, target)
	if err != nil {
		return err
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { _ = conn.SetDeadline(time.Unix(1, 0)) })()
	if _, err = conn.Write(gssEncRequest); err == nil {
		_, err = conn.Read(make([]byte, 1))
	}
	return err
}
