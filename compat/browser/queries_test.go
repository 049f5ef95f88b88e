//go:build page

package browser

import (
	"os"
	"testing"
	"time"

	"github.com/chromedp/chromedp"
	"github.com/jackc/pgx/v5"
)

// TestStatementList checks that the web UI lists statements only after it is given the token, and
// shows their text as text.
func TestStatementList(t *testing.T) {
	web, token := os.Getenv("LSNPROXY_HTTP"), os.Getenv("LSNPROXY_HTTP_TOKEN")
	if web == "" || token == "" {
		t.Fatal("LSNPROXY_HTTP or LSNPROXY_HTTP_TOKEN is not set; run this test with make page")
	}
	conn, err := pgx.Connect(t.Context(), "")
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = conn.Close(t.Context()) }()
	run := func(statements ...string) {
		for _, sql := range statements {
			if _, err := conn.Exec(t.Context(), sql); err != nil {
				t.Fatal(err)
			}
		}
	}
	run("CREATE TABLE item (id int, tenant int, note text)", "CREATE FUNCTION tenant_id() RETURNS int LANGUAGE plpgsql AS 'BEGIN RETURN 1; END'",
		"CREATE VIEW my_items AS SELECT * FROM item WHERE tenant = tenant_id()")
	for range 150 {
		run("INSERT INTO item VALUES (1, 1, 'secret'), (2, 1, 'secret')", "SELECT * FROM my_items WHERE id IN (1, 2, 3)",
			`SELECT count(*) AS "`+markupDatabaseName+`" FROM item WHERE note = 'secret'`)
		time.Sleep(20 * time.Millisecond) // gives the proxy time to reload its catalog
	}

	p := openPage(t, "http://"+web+"/")
	p.waitFor("no statements without the token", `document.querySelector('.node') && !document.body.textContent.includes('my_items')`)
	enter := `(() => { document.querySelector('#queries-token').value = '` + token + `'; document.querySelector('#queries-login button').click(); return true; })()`
	if _, err := chromedp.Run(p.ctx, chromedp.Evaluate[bool](enter)); err != nil {
		t.Fatal(err)
	}
	p.waitFor("the remedy", `document.querySelector('#queries').textContent.includes('ALTER FUNCTION tenant_id STABLE')`)
	p.waitFor("markup as text", `document.querySelector('#queries').textContent.includes('`+markupDatabaseName+`') && !document.querySelector('img')`)
	p.waitFor("no literals", `!document.querySelector('#queries').textContent.includes('secret')`)
	p.takeScreenshots("queries")
}
