package bench

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
)

// customClient is a client for the workloads that pgbench cannot run.
type customClient struct {
	ctx    context.Context
	reads  *pgconn.PgConn
	writes *pgconn.PgConn // the same connection as for reads, unless the system has a separate write address
	row    int            // the account that only this client updates
	stale  int64          // reads that missed this client's last write
}

// copyRows is the 10 MB of data for one COPY FROM.
var copyRows = func() string {
	row := "1\t" + strings.Repeat("x", 84) + "\n"
	return strings.Repeat(row, 10_000_000/len(row))
}()

// copyOutAndIn copies 10 MB from the server and 10 MB to it. The server discards the incoming rows,
// so that disk speed does not affect the result.
func (v *customClient) copyOutAndIn() error {
	if _, err := v.reads.CopyTo(v.ctx, io.Discard, "COPY (SELECT repeat('x', 99) FROM generate_series(1, 100000)) TO STDOUT"); err != nil {
		return err
	}
	_, err := v.writes.CopyFrom(v.ctx, strings.NewReader(copyRows), "COPY pgbench_accounts (aid, filler) FROM STDIN WHERE false")
	return err
}

// writeAndReadBack updates the client's row, reads it back, and counts the read if it is stale.
func (v *customClient) writeAndReadBack() error {
	wrote, err := readSingleInt(v.writes.Exec(v.ctx, fmt.Sprintf("UPDATE pgbench_accounts SET abalance = abalance + 1 WHERE aid = %d RETURNING abalance", v.row)))
	if err != nil {
		return err
	}
	read, err := readSingleInt(v.reads.Exec(v.ctx, fmt.Sprintf("SELECT abalance FROM pgbench_accounts WHERE aid = %d", v.row)))
	if read < wrote {
		v.stale++
	}
	return err
}

// readSingleInt returns the integer in a response that has exactly one row.
func readSingleInt(response *pgconn.MultiResultReader) (int, error) {
	results, err := response.ReadAll()
	if err != nil {
		return 0, err
	}
	if len(results) != 1 || len(results[0].Rows) != 1 {
		return 0, fmt.Errorf("got %d results, want one result with one row", len(results))
	}
	return strconv.Atoi(string(results[0].Rows[0][0]))
}

// runCustomClients runs the workload's custom transaction in a loop on every client for p.seconds.
func (p pgbench) runCustomClients(ctx context.Context, s *system, c Cell, during func()) (Measurement, error) {
	once := findWorkload(c.Workload).customTransaction
	all := make([]*customClient, c.Clients)
	for i := range all {
		v, err := s.newCustomClient(ctx)
		if err != nil {
			return Measurement{}, err
		}
		defer v.close()
		v.row = 1 + i
		all[i] = v
	}
	begun := time.Now()
	end := begun.Add(time.Duration(p.seconds) * time.Second)
	counts, errs := make([]int64, len(all)), make([]error, len(all))
	var working sync.WaitGroup
	for i, v := range all {
		working.Go(func() {
			for errs[i] == nil && time.Now().Before(end) {
				errs[i] = once(v)
				counts[i]++
			}
		})
	}
	done := make(chan struct{})
	go func() { // ends when the clients finish, at the latest at ctx's timeout
		working.Wait()
		close(done)
	}()
	pollUntilDone(done, during)
	if err := errors.Join(errs...); err != nil {
		return Measurement{}, err
	}
	m, took := Measurement{}, time.Since(begun)
	for i, v := range all {
		m.Transactions += counts[i]
		m.Stale += v.stale
	}
	m.TPS = float64(m.Transactions) / took.Seconds()
	m.Latency = took * time.Duration(c.Clients) / time.Duration(m.Transactions)
	return m, nil
}

// newCustomClient connects a custom client to s.
func (s *system) newCustomClient(ctx context.Context) (*customClient, error) {
	v := &customClient{ctx: ctx}
	var err error
	if v.reads, err = s.connect(ctx, s.address); err != nil {
		return nil, err
	}
	v.writes = v.reads
	if s.writeAddress != "" {
		if v.writes, err = s.connect(ctx, s.writeAddress); err != nil {
			v.close()
			return nil, err
		}
	}
	return v, nil
}

func (v *customClient) close() {
	// The run is over, so errors from Close do not matter.
	_ = v.reads.Close(context.WithoutCancel(v.ctx))
	if v.writes != nil && v.writes != v.reads {
		_ = v.writes.Close(context.WithoutCancel(v.ctx))
	}
}

// connect opens a connection with the same settings that pgbench uses.
func (s *system) connect(ctx context.Context, address string) (*pgconn.PgConn, error) {
	text, err := s.connString(address)
	if err != nil {
		return nil, err
	}
	return pgconn.Connect(ctx, text)
}

func (s *system) connString(address string) (string, error) {
	host, port, err := net.SplitHostPort(address)
	if err != nil {
		return "", err
	}
	mode := "disable"
	if s.tls {
		mode = "require"
	}
	return fmt.Sprintf("host=%s port=%s user=postgres dbname=postgres sslmode=%s password='%s'", host, port, mode, s.password), nil
}

// pollUntilDone calls the given function every 200 ms until the channel done is closed.
func pollUntilDone(done <-chan struct{}, during func()) {
	now := time.NewTicker(200 * time.Millisecond)
	defer now.Stop()
	for {
		select {
		case <-done:
			return
		case <-now.C:
			during()
		}
	}
}
