//go:build page

package browser

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/chromedp/cdproto/cdp"
	"github.com/chromedp/cdproto/emulation"
	"github.com/chromedp/cdproto/log"
	cdppage "github.com/chromedp/cdproto/page"
	"github.com/chromedp/cdproto/runtime"
	"github.com/chromedp/chromedp"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
)

// TestPage checks the web UI with blocked clients and around a failover, and saves screenshots.
// make page runs it under lsnproxy demo.
func TestPage(t *testing.T) {
	web := os.Getenv("LSNPROXY_HTTP")
	if web == "" {
		t.Fatal("LSNPROXY_HTTP is not set; run this test with make page")
	}
	stop := startLoad(t)
	defer stop()
	p := openPage(t, "http://"+web+"/")

	p.waitFor("a healthy cluster", `document.querySelector('#verdict.good') && document.querySelectorAll('.node').length === 3`)
	p.waitFor("reads on followers", `[...document.querySelectorAll('.node:not(.leads) .rates')].every(r => parseFloat(r.textContent) > 0)`)
	p.waitFor("an advancing LSN", `(() => { const now = document.querySelector('.leads .role span').textContent; const then = window.then ?? now; window.then = now; return now !== then; })()`)
	p.waitFor("the database name as text", `document.querySelector('#databases').textContent.includes('`+markupDatabaseName+`') && !document.querySelector('img')`)
	leader := p.textOf(".leads .address")
	time.Sleep(20 * time.Second) // collect enough data for the charts in the screenshots
	p.takeScreenshots("healthy")
	p.checkBlockedClients()

	suspendLeader(t)
	p.waitFor("the leader failure", `document.querySelector('#verdict.bad') && document.querySelector('#title').textContent.length > 10`)
	p.takeScreenshots("lost")
	p.waitFor("the new leader", fmt.Sprintf(`(() => { const l = document.querySelector('.leads .address'); return l && l.textContent !== '%s' && !document.querySelector('#verdict.bad'); })()`, leader))
	p.waitFor("the failover in the history", fmt.Sprintf(`document.querySelector('#changes li.failover')?.textContent.includes('%s')`, leader))
	p.waitFor("a healthy cluster again", `document.querySelector('#verdict.good')`)
	time.Sleep(15 * time.Second)
	p.takeScreenshots("after")
	p.takeReadmeScreenshot()
}

// markupDatabaseName is a database name that contains HTML. The web UI must show it as text.
const markupDatabaseName = `<img src=x onerror=alert(1)>`

// startLoad runs clients that read and write until stop is called. They reconnect after the errors
// that a failover causes.
func startLoad(t *testing.T) (stop func()) {
	ctx, cancel := context.WithCancel(t.Context())
	conn, err := pgx.Connect(ctx, "")
	if err != nil {
		t.Fatal(err)
	}
	for _, sql := range []string{"CREATE TABLE page (i int, t text)", "CREATE DATABASE " + pgx.Identifier{markupDatabaseName}.Sanitize()} {
		if _, err := conn.Exec(ctx, sql); err != nil {
			t.Fatal(err)
		}
	}
	_ = conn.Close(ctx)
	c, err := pgx.ParseConfig("")
	if err != nil {
		t.Fatal(err)
	}
	c.Database = markupDatabaseName
	if conn, err = pgx.ConnectConfig(ctx, c); err != nil {
		t.Fatal(err)
	}
	_ = conn.Close(ctx)
	var clients sync.WaitGroup
	for i := range 4 {
		clients.Go(func() {
			for ctx.Err() == nil {
				if conn, err := pgx.Connect(ctx, ""); err == nil {
					if err := runWorkload(ctx, conn, i); err != nil {
						t.Error(err)
					}
					_ = conn.Close(context.Background())
				}
				time.Sleep(100 * time.Millisecond)
			}
		})
	}
	return func() { cancel(); clients.Wait() }
}

// runWorkload reads and writes until a statement fails. It returns only errors that a failover
// cannot explain (SQLSTATE class 42).
func runWorkload(ctx context.Context, conn *pgx.Conn, client int) error {
	for n := 0; ctx.Err() == nil; n++ {
		sql := "SELECT count(*) FROM (SELECT FROM page LIMIT 100) AS few"
		if n%8 == client {
			sql = "INSERT INTO page SELECT 1, repeat('x', 2000)"
		}
		if _, err := conn.Exec(ctx, sql); err != nil {
			if refused := new(pgconn.PgError); errors.As(err, &refused) && strings.HasPrefix(refused.Code, "42") {
				return fmt.Errorf("%s: %w", sql, err)
			}
			return nil
		}
		time.Sleep(time.Duration(2+client) * time.Millisecond)
	}
	return nil
}

// suspendLeader sends SIGSTOP to the postmaster of the demo cluster's initial leader and to its children.
// That causes a failover, whereas a killed leader would be started as the leader again.
func suspendLeader(t *testing.T) {
	conn, err := pgx.Connect(t.Context(), os.Getenv("LSNPROXY_LEADER"))
	if err != nil {
		t.Fatal(err)
	}
	var pid int
	if err := conn.QueryRow(t.Context(), `SELECT split_part(pg_read_file('postmaster.pid'), E'\n', 1)::int`).Scan(&pid); err != nil {
		t.Fatal(err)
	}
	if err := syscall.Kill(pid, syscall.SIGSTOP); err != nil {
		t.Fatal(err)
	}
	children, err := os.ReadFile(fmt.Sprintf("/proc/%[1]d/task/%[1]d/children", pid))
	if err != nil {
		t.Fatal(err)
	}
	for field := range strings.FieldsSeq(string(children)) {
		child, err := strconv.Atoi(field)
		if err != nil {
			t.Fatal(err)
		}
		_ = syscall.Kill(child, syscall.SIGSTOP) // it may have exited
	}
}

// page is a web page that is open in the browser.
type page struct {
	*testing.T
	ctx context.Context
}

// openPage opens url in Chromium. A JavaScript exception or a browser error fails the test.
func openPage(t *testing.T, url string) *page {
	t.Helper()
	o := []chromedp.ExecAllocatorOption{
		chromedp.WindowSize(1120, 900), chromedp.Flag("hide-scrollbars", true),
		// The web UI needs no other host, so keep Chromium from contacting any.
		chromedp.Flag("disable-component-update", true), chromedp.Flag("disable-quic", true),
		chromedp.Flag("host-resolver-rules", "MAP * ~NOTFOUND, EXCLUDE 127.0.0.1"),
	}
	if os.Geteuid() == 0 {
		o = append(o, chromedp.NoSandbox)
	}
	ctx, cancel := chromedp.NewContext(t.Context(), chromedp.WithAllocatorOptions(o...), chromedp.WithListener(func(event any) {
		switch e := event.(type) {
		case *runtime.EventExceptionThrown:
			t.Errorf("the page: %v", e.ExceptionDetails)
		case *log.EventEntryAdded:
			if e.Entry.Level == log.EntryLevelError {
				t.Errorf("the browser: %s %s", e.Entry.Text, e.Entry.URL)
			}
		}
	}))
	t.Cleanup(cancel)
	if _, err := chromedp.Call(ctx, log.Enable, cdp.Empty{}); err != nil {
		t.Fatal(err)
	}
	if _, err := chromedp.Run(ctx, chromedp.Navigate(url)); err != nil {
		t.Fatal(err)
	}
	return &page{t, ctx}
}

// waitFor waits until the JavaScript condition is true. what describes the condition in the failure
// message.
func (p *page) waitFor(what, condition string) {
	p.Helper()
	if _, err := chromedp.Run(p.ctx, chromedp.Poll[bool]("Boolean("+condition+")", chromedp.WithPollingInterval(50*time.Millisecond), chromedp.WithPollingTimeout(5*time.Minute))); err != nil {
		p.takeScreenshots("missing")
		p.Fatalf("the page does not show %s: %v\n%s", what, err, p.textOf("body"))
	}
}

func (p *page) textOf(selector string) string {
	p.Helper()
	text, err := chromedp.Run(p.ctx, chromedp.Text(chromedp.CSS(selector)))
	if err != nil {
		p.Fatal(err)
	}
	return strings.TrimSpace(text)
}

// takeScreenshots saves screenshots in the light theme, in the dark theme and at phone width. It
// fails the test if the page scrolls horizontally.
func (p *page) takeScreenshots(name string) {
	p.Helper()
	for _, variant := range []struct {
		kind, scheme string
		width        int64
	}{{"light", "light", 1120}, {"dark", "dark", 1120}, {"phone", "light", 390}} {
		media := emulation.SetEmulatedMediaParams{Features: []*emulation.MediaFeature{{Name: "prefers-color-scheme", Value: variant.scheme}}}
		if _, err := chromedp.Call(p.ctx, emulation.SetEmulatedMedia, media); err != nil {
			p.Fatal(err)
		}
		if err := chromedp.Do(p.ctx, chromedp.EmulateViewport(variant.width, 900), chromedp.Sleep(300*time.Millisecond)); err != nil {
			p.Fatal(err)
		}
		screenshot, err := chromedp.Run(p.ctx, chromedp.FullScreenshot(100))
		if err != nil {
			p.Fatal(err)
		}
		p.saveScreenshot(name+"-"+variant.kind+".png", screenshot)
		if wide, err := chromedp.Run(p.ctx, chromedp.Evaluate[bool]("document.documentElement.scrollWidth > innerWidth")); err != nil || wide {
			p.Errorf("at a width of %d the page scrolls horizontally (%v)", variant.width, err)
		}
	}
}

// takeReadmeScreenshot saves the upper part of the page as the small WebP image that the README
// shows.
func (p *page) takeReadmeScreenshot() {
	p.Helper()
	if err := chromedp.Do(p.ctx, chromedp.EmulateViewport(1120, 900), chromedp.Sleep(2*time.Second)); err != nil {
		p.Fatal(err)
	}
	height, err := chromedp.Run(p.ctx, chromedp.Evaluate[float64]("document.querySelector('#changes').closest('section').getBoundingClientRect().bottom + 12"))
	if err != nil {
		p.Fatal(err)
	}
	screenshot, err := chromedp.Call(p.ctx, cdppage.CaptureScreenshot, cdppage.CaptureScreenshotParams{
		Format: cdppage.CaptureScreenshotFormatWebp, Quality: new(int64(80)), Clip: &cdppage.Viewport{Width: 1120, Height: height, Scale: 1},
	})
	if err != nil {
		p.Fatal(err)
	}
	p.saveScreenshot("front.webp", screenshot.Data)
}

// saveScreenshot writes a screenshot to bin/page.
func (p *page) saveScreenshot(name string, screenshot []byte) {
	p.Helper()
	dir := filepath.Join("..", "..", "bin", "page")
	if err := os.MkdirAll(dir, 0o755); err != nil {
		p.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(dir, name), screenshot, 0o644); err != nil {
		p.Fatal(err)
	}
}
