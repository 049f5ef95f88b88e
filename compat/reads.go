package main

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
)

// The feature "reads" checks that followers serve a client's reads. The proxy does not send a read
// to a follower until it has loaded the table's catalog entry. The table is therefore created in
// advance, and every program tests reads first, before it runs any DDL.

// createReadTables creates the table for the test named "reads", once for each concurrent copy of
// each client's program.
func createReadTables(ctx context.Context, w endpoint, clients []client) error {
	c, err := w.connect(ctx)
	if err != nil {
		return err
	}
	defer c.Close(ctx)
	for _, client := range clients {
		for _, copyName := range copies {
			table := client.objectPrefix(copyName) + "_reads"
			_, err := c.Exec(ctx, fmt.Sprintf("CREATE TABLE %s (id int PRIMARY KEY, n int); INSERT INTO %[1]s VALUES (1, 0)", table))
			if err != nil {
				return err
			}
		}
	}
	return nil
}

// awaitFollower waits until the proxy routes reads of table to a follower.
func awaitFollower(ctx context.Context, w endpoint, table string) error {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	c, err := w.connect(ctx)
	if err != nil {
		return err
	}
	defer c.Close(context.WithoutCancel(ctx))
	for {
		var n int
		var node string
		if err := c.QueryRow(ctx, "SELECT n FROM "+table).Scan(&n); err != nil {
			return fmt.Errorf("no follower serves %s: %w", table, err)
		}
		if err := c.QueryRow(ctx, "SHOW lsnproxy.node").Scan(&node); err != nil {
			return fmt.Errorf("no follower serves %s: %w", table, err)
		}
		if strings.Contains(node, " follower") {
			return nil
		}
		time.Sleep(10 * time.Millisecond)
	}
}

func (w endpoint) connect(ctx context.Context) (*pgx.Conn, error) {
	// The other parameters come from the demo's environment variables.
	return pgx.Connect(ctx, fmt.Sprintf("host=%s port=%s sslmode=%s", w.host, w.port, cmp.Or(os.Getenv("PGSSLMODE"), "disable")))
}
