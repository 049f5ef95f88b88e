//go:build page

package browser

import (
	"context"
	"testing"

	"github.com/jackc/pgx/v5"
)

// markupApplicationName is an application_name that contains HTML. The web UI must show it as text.
const markupApplicationName = `<img src=x> report`

// poolSize is the default of pool.size.
const poolSize = 20

// checkBlockedClients checks the web UI during a pause and with an exhausted pool. The load must be
// running, so that there are clients to block.
func (p *page) checkBlockedClients() {
	console := connect(p.T, func(c *pgx.ConnConfig) {
		c.Database, c.DefaultQueryExecMode = "lsnproxy", pgx.QueryExecModeSimpleProtocol
	})
	run := func(conn *pgx.Conn, sql string) {
		p.Helper()
		if _, err := conn.Exec(p.Context(), sql); err != nil {
			p.Fatalf("%s: %v", sql, err)
		}
	}
	run(console, "PAUSE")
	p.waitFor("the pause", `document.querySelector('#verdict.bad') && document.querySelector('#title').textContent.includes('paused')`)
	p.takeScreenshots("paused")
	run(console, "RESUME")

	var holders []*pgx.Conn
	for i := range poolSize {
		name := "billing"
		if i < 2 {
			name = markupApplicationName
		}
		conn := connect(p.T, func(c *pgx.ConnConfig) { c.RuntimeParams["application_name"] = name })
		run(conn, "BEGIN; INSERT INTO page VALUES (1)")
		holders = append(holders, conn)
	}
	p.waitFor("the holders as text", `document.querySelector('#verdict.bad') && document.querySelector('#holders').textContent.includes('`+markupApplicationName+`') && !document.querySelector('img')`)
	p.takeScreenshots("exhausted")
	for _, conn := range holders {
		run(conn, "ROLLBACK")
	}
	p.waitFor("a healthy pool", `document.querySelector('#verdict.good') && document.querySelector('#holders-card').hidden`)
}

// connect opens a connection to the demo's proxy until the test ends.
func connect(t *testing.T, change func(*pgx.ConnConfig)) *pgx.Conn {
	t.Helper()
	c, err := pgx.ParseConfig("")
	if err != nil {
		t.Fatal(err)
	}
	change(c)
	conn, err := pgx.ConnectConfig(t.Context(), c)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close(context.Background()) })
	return conn
}
