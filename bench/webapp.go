package bench

import (
	"context"
	"fmt"
	"math/rand/v2"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
)

const (
	readsPerPage = 30
	quietRows    = 1000 // keys 1 to quietRows find a row in every query of pageReads

	hotCommitsPerSecond, hotWriters = 100, 4
	postsPerSecond, postWriters     = 20, 2
)

// webSchema creates four tables that are never written, the frequently written table "visits", and
// the table "posts".
const webSchema = `
CREATE TABLE quiet_users AS SELECT id, 'user ' || id AS name FROM generate_series(1, 1000) id;
CREATE TABLE quiet_categories AS SELECT id, 'category ' || id AS title FROM generate_series(1, 1000) id;
CREATE TABLE quiet_products AS SELECT id, 1 + id % 1000 AS category, repeat('x', 200) AS description FROM generate_series(1, 5000) id;
CREATE TABLE quiet_reviews AS SELECT id, 1 + id % 1000 AS product, 1 + id % 997 AS author, 1 + id % 5 AS stars FROM generate_series(1, 3000) id;
ALTER TABLE quiet_users ADD PRIMARY KEY (id);
ALTER TABLE quiet_categories ADD PRIMARY KEY (id);
ALTER TABLE quiet_products ADD PRIMARY KEY (id);
CREATE INDEX ON quiet_products (category);
CREATE INDEX ON quiet_reviews (product);
CREATE TABLE visits (id bigserial PRIMARY KEY, product int);
CREATE TABLE posts (id bigserial PRIMARY KEY, author int);`

// pageReads are the queries of a page. A page cycles through them with random keys until it has run
// readsPerPage queries.
var pageReads = []string{
	"SELECT name FROM quiet_users WHERE id = $1",
	"SELECT title FROM quiet_categories WHERE id = $1",
	"SELECT description FROM quiet_products WHERE id = $1",
	"SELECT id, description FROM quiet_products WHERE category = $1 ORDER BY id",
	"SELECT count(*) FROM quiet_reviews WHERE product = $1",
	"SELECT p.description, c.title FROM quiet_products p JOIN quiet_categories c ON c.id = p.category WHERE p.id = $1",
}

// webApp is an application with a connection pool that is spread over the proxies.
type webApp struct {
	cell      WebCell
	beginRead string // the statement that begins a request that only reads
	// pools has the idle connections to each proxy. They are used in turn, so every
	// connection serves pages and writes, as in a real pool.
	pools []chan *webConn
	conns []*webConn
}

func connectWebApp(ctx context.Context, addresses []string, cell WebCell, level string) (*webApp, error) {
	a := &webApp{cell: cell, beginRead: "BEGIN"}
	if level == ReadOnlyLevel {
		level, a.beginRead = "eventual", "BEGIN READ ONLY"
	}
	// The pool is large enough that no request waits for a connection. A post needs two
	// connections.
	size := (cell.Clients+len(addresses)-1)/len(addresses) + hotWriters + 2*postWriters
	for _, address := range addresses {
		config, err := pgconn.ParseConfig("postgres://postgres@" + address + "/postgres?sslmode=disable")
		if err != nil {
			a.close(ctx)
			return nil, err
		}
		config.RuntimeParams = make(map[string]string) // ignore PGOPTIONS
		if level != DefaultLevel {
			config.RuntimeParams["options"] = "-c lsnproxy.consistency=" + level
		}
		pool := make(chan *webConn, size)
		for range size {
			conn, err := pgconn.ConnectConfig(ctx, config)
			if err != nil {
				a.close(ctx)
				return nil, err
			}
			c := &webConn{conn: conn, mode: cell.Mode, prepared: make(map[string]string)}
			a.conns = append(a.conns, c)
			pool <- c
		}
		a.pools = append(a.pools, pool)
	}
	return a, nil
}

func (a *webApp) close(ctx context.Context) {
	for _, c := range a.conns {
		_ = c.conn.Close(ctx) // the run is over, so the error does not matter
	}
}

// run applies the load and stores the counts in result. Clients request pages without
// a pause. Writes follow a fixed schedule, so they are the same for every level.
func (a *webApp) run(ctx context.Context, duration time.Duration, result *WebRun) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	// With a cancelable context, pgconn sets up a watcher for each statement. To avoid that cost,
	// cancellation closes the sockets, which ends every statement.
	stop := context.AfterFunc(ctx, func() {
		for _, c := range a.conns {
			c.conn.Conn().Close()
		}
	})
	defer stop()

	begin := time.Now()
	end := begin.Add(duration)
	var pages, hotCommits, posts, stale atomic.Int64
	var workers sync.WaitGroup
	for client := range a.cell.Clients {
		workers.Go(func() {
			for ctx.Err() == nil && time.Now().Before(end) {
				if err := a.servePage(client); err != nil {
					cancel(fmt.Errorf("page: %w", err))
				}
				pages.Add(1)
			}
		})
	}
	schedule := func(writers, perSecond int, count *atomic.Int64, write func(turn int) error) {
		var turns atomic.Int64
		for range writers {
			workers.Go(func() {
				for ctx.Err() == nil && time.Now().Before(end) {
					turn := turns.Add(1) - 1
					due := begin.Add(time.Duration(turn) * time.Second / time.Duration(perSecond))
					if !due.Before(end) {
						return
					}
					time.Sleep(time.Until(due))
					if err := write(int(turn)); err != nil {
						cancel(fmt.Errorf("write: %w", err))
					}
					count.Add(1)
				}
			})
		}
	}
	schedule(hotWriters, hotCommitsPerSecond, &hotCommits, a.recordVisit)
	schedule(postWriters, postsPerSecond, &posts, func(turn int) error {
		found, err := a.postAndReadBack(turn)
		if !found {
			stale.Add(1)
		}
		return err
	})
	workers.Wait()
	result.Duration = time.Since(begin)
	result.Pages, result.HotCommits, result.Posts, result.StalePosts = pages.Load(), hotCommits.Load(), posts.Load(), stale.Load()
	return context.Cause(ctx)
}

// acquire takes a connection to proxy n, counted modulo the number of proxies.
func (a *webApp) acquire(n int) (c *webConn, release func()) {
	pool := a.pools[n%len(a.pools)]
	c = <-pool
	return c, func() { pool <- c }
}

// runRequest calls the statements function, inside a transaction if the application wraps its
// requests in transactions.
func (a *webApp) runRequest(c *webConn, begin string, statements func() error) error {
	if a.cell.Style != "begin" {
		return statements()
	}
	if err := c.conn.Exec(context.Background(), begin).Close(); err != nil {
		return err
	}
	if err := statements(); err != nil {
		return err
	}
	return c.conn.Exec(context.Background(), "COMMIT").Close()
}

func (a *webApp) servePage(client int) error {
	c, release := a.acquire(client)
	defer release()
	return a.runRequest(c, a.beginRead, func() error {
		for i := range readsPerPage {
			sql := pageReads[i%len(pageReads)]
			value, err := c.query(sql, randomKey())
			if err != nil {
				return err
			}
			if value == "" {
				return fmt.Errorf("no row from %s", sql)
			}
		}
		return nil
	})
}

func (a *webApp) recordVisit(turn int) error {
	c, release := a.acquire(turn)
	defer release()
	return a.runRequest(c, "BEGIN", func() error {
		_, err := c.query("INSERT INTO visits (product) VALUES ($1)", randomKey())
		return err
	})
}

// postAndReadBack inserts a post and reads it through the next proxy. With one proxy,
// the read uses another connection.
func (a *webApp) postAndReadBack(turn int) (found bool, err error) {
	writer, releaseWriter := a.acquire(turn)
	defer releaseWriter()
	reader, releaseReader := a.acquire(turn + 1)
	defer releaseReader()
	var id, read string
	err = a.runRequest(writer, "BEGIN", func() (err error) {
		id, err = writer.query("INSERT INTO posts (author) VALUES ($1) RETURNING id", randomKey())
		return err
	})
	if err != nil {
		return false, err
	}
	err = a.runRequest(reader, a.beginRead, func() (err error) {
		read, err = reader.query("SELECT id FROM posts WHERE id = $1", id)
		return err
	})
	return read == id, err
}

func randomKey() string { return strconv.Itoa(1 + rand.IntN(quietRows)) }

// webConn is a connection that sends statements in one of Modes.
type webConn struct {
	conn     *pgconn.PgConn
	mode     string
	prepared map[string]string // statement names by SQL text
}

// query runs a statement whose parameter is an integer. It returns the first value of
// the result, or "" if there is no row.
func (c *webConn) query(sql, parameter string) (string, error) {
	ctx := context.Background() // see webApp.run
	parameters := [][]byte{[]byte(parameter)}
	var result *pgconn.Result
	switch c.mode {
	case "simple":
		results, err := c.conn.Exec(ctx, strings.Replace(sql, "$1", parameter, 1)).ReadAll()
		if err != nil {
			return "", err
		}
		result = results[0]
	case "extended":
		result = c.conn.ExecParams(ctx, sql, parameters, nil, nil, nil).Read()
	default:
		if c.prepared[sql] == "" {
			name := "s" + strconv.Itoa(len(c.prepared))
			if _, err := c.conn.Prepare(ctx, name, sql, nil); err != nil {
				return "", err
			}
			c.prepared[sql] = name
		}
		result = c.conn.ExecPrepared(ctx, c.prepared[sql], parameters, nil, nil).Read()
	}
	if result.Err != nil || len(result.Rows) == 0 {
		return "", result.Err
	}
	return string(result.Rows[0][0]), nil
}
