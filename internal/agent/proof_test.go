package agent

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/lsnproxy/lsnproxy/internal/agentproto"
	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

func TestServerLeaseCountsFromARoleThatMayPromoteInAnyDatabase(t *testing.T) {
	t.Parallel()
	server := pgtest.Start(t, pgcluster.Options{}).Nodes()[0]
	connect := func(user, database string, sql ...string) *pgx.Conn {
		config, err := pgx.ParseConfig(server.URL(database))
		must(t, err)
		config.User = user
		conn, err := pgx.ConnectConfig(pgtest.Soon(t), config)
		must(t, err)
		t.Cleanup(func() { _ = conn.Close(context.Background()) })
		for _, s := range sql {
			_, err := conn.Exec(pgtest.Soon(t), s)
			must(t, err)
		}
		return conn
	}
	connect("postgres", "postgres", "CREATE DATABASE app", "CREATE ROLE promoters", "CREATE ROLE proxy LOGIN IN ROLE promoters", "CREATE ROLE reader LOGIN")
	connect("proxy", "app", "SET application_name = '"+agentproto.FormatServerLease(1, time.Second)+"'")
	reader := connect("reader", "postgres")
	var age, length int64
	if err := reader.QueryRow(pgtest.Soon(t), agentproto.ServerLeaseQuery).Scan(&age, &length); !errors.Is(err, pgx.ErrNoRows) {
		t.Fatalf("the lease of a role without privileges: %v", err)
	}
	connect("postgres", "app", "GRANT EXECUTE ON FUNCTION pg_promote TO promoters")
	if err := reader.QueryRow(pgtest.Soon(t), agentproto.ServerLeaseQuery).Scan(&age, &length); err != nil || length != time.Second.Microseconds() {
		t.Fatalf("after the grant: %d, %v", length, err)
	}
}

func TestResetConnectionIsNoConfigurationError(t *testing.T) {
	refused := errors.New("tls error: server refused TLS connection")
	if !isConfigurationError(refused) || isConfigurationError(errors.Join(refused, fmt.Errorf("read: %w", syscall.ECONNRESET))) {
		t.Error("only the refusal of TLS is one")
	}
	if !isConfigurationError(fmt.Errorf("write failed: %w", x509.UnknownAuthorityError{})) {
		t.Error("a certificate that sslmode=verify-ca rejects is none")
	}
	if isConfigurationError(fmt.Errorf("tls error: %w", io.EOF)) {
		t.Error("a forwarder in front of a stopped server is one")
	}
	if !isConfigurationError(errors.Join(syscall.ECONNREFUSED, refused)) {
		t.Error("another address of the server, on which it does not listen, hides the refusal")
	}
}
