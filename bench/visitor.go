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

// visitor is a client of our own, for what pgbench cannot do.
type visitor struct {
	ctx    context.Context
	reads  *pgconn.PgConn
	writes *pgconn.PgConn // the same one, but where an application needs two
	row    int            // that is its own
	stale  int64          // reads that missed its last write
}

// copyRows are the 10 MB that one COPY carries.
var copyRows = func() string {
	row := "1\t" + strings.Repeat("x", 84) + "\n"
	return strings.Repeat(row, 10_000_000/len(row))
}()

// copy has 10 MB come and 10 MB go. The server throws away what it gets: its
// disk is not what is measured.
func (v *visitor) copy() error {
	if _, err := v.reads.CopyTo(v.ctx, io.Discard, "COPY (SELECT repeat('x', 99) FROM generate_series(1, 100000)) TO STDOUT"); err != nil {
		return err
	}
	_, err := v.writes.CopyFrom(v.ctx, strings.NewReader(copyRows), "COPY pgbench_accounts (aid, filler) FROM STDIN WHERE false")
	return err
}

// readBack writes to its row, and looks whether it then reads what it wrote.
func (v *visitor) readBack() error {
	wrote, err := number(v.writes.Exec(v.ctx, fmt.Sprintf("UPDATE pgbench_accounts SET abalance = abalance + 1 WHERE aid = %d RETURNING abalance", v.row)))
	if err != nil {
		return err
	}
	read, err := number(v.reads.Exec(v.ctx, fmt.Sprintf("SELECT abalance FROM pgbench_accounts WHERE aid = %d", v.row)))
	if read < wrote {
		v.stale++
	}
	return err
}

// number is the one value of an answer.
func number(answer *pgconn.MultiResultReader) (int, error) {
	results, err := answer.ReadAll()
	if err != nil {
		return 0, err
	}
	if len(results) != 1 || len(results[0].Rows) != 1 {
		return 0, fmt.Errorf("%d results where one row was asked for", len(results))
	}
	return strconv.Atoi(string(results[0].Rows[0][0]))
}

// visit has visitors do the same again and again until the time is over.
func (p pgbench) visit(ctx context.Context, s *system, c Cell, during func()) (Measurement, error) {
	once := workloadOf(c.Workload).own
	all := make([]*visitor, c.Clients)
	for i := range all {
		v, err := s.visitor(ctx)
		if err != nil {
			return Measurement{}, err
		}
		defer v.leave()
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
	go func() { // ends with the visitors, which ctx bounds; awaited here
		working.Wait()
		close(done)
	}()
	watch(done, during)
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

// visitor logs one in.
func (s *system) visitor(ctx context.Context) (*visitor, error) {
	v := &visitor{ctx: ctx}
	var err error
	if v.reads, err = s.connect(ctx, s.address); err != nil {
		return nil, err
	}
	v.writes = v.reads
	if s.leader != "" {
		if v.writes, err = s.connect(ctx, s.leader); err != nil {
			v.leave()
			return nil, err
		}
	}
	return v, nil
}

func (v *visitor) leave() {
	// Nobody waits for what they have to say: the run is over.
	_ = v.reads.Close(context.WithoutCancel(v.ctx))
	if v.writes != nil && v.writes != v.reads {
		_ = v.writes.Close(context.WithoutCancel(v.ctx))
	}
}

// connect opens one connection as pgbench would.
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

// watch calls during now and then until done.
func watch(done <-chan struct{}, during func()) {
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
