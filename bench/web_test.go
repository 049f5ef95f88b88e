package bench

import (
	"strings"
	"testing"
	"time"

	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

func TestWebApp(t *testing.T) {
	pgtest.Long(t)
	c, err := startWebCluster(t.Context(), Options{Followers: 1})
	pgtest.Must(t, err)
	t.Cleanup(func() { c.Stop() })
	leader, follower := c.Leader().ServerAddr(), c.Followers()[0].ServerAddr()

	for i, mode := range Modes {
		run := WebRun{WebCell: WebCell{Style: WebStyles[i%len(WebStyles)], Mode: mode, Clients: 2}, Level: DefaultLevel}
		pgtest.Must(t, run.measure(t.Context(), c, []string{leader}, 300*time.Millisecond))
		if run.Pages == 0 || run.PageReads != run.Pages*readsPerPage || run.OnFollower != 0 || run.StalePosts != 0 ||
			run.Posts == 0 || run.HotCommits == 0 || run.HotCommits > 30 {
			t.Errorf("on the leader: %+v", run)
		}
	}

	// Control: a follower with replay paused serves pages but does not have the new post.
	pgtest.Must(t, c.Followers()[0].PauseReplay(t.Context()))
	app, err := connectWebApp(t.Context(), []string{leader, follower}, WebCell{Mode: "simple", Clients: 1}, DefaultLevel)
	pgtest.Must(t, err)
	defer app.close(t.Context())
	if found, err := app.postAndReadBack(0); found || err != nil {
		t.Errorf("post found on the follower: %v, %v", found, err)
	}
	pgtest.Must(t, app.servePage(1))
	if _, onFollower, err := countPageReads(t.Context(), c); onFollower != readsPerPage || err != nil {
		t.Errorf("%d reads on the follower, %v", onFollower, err)
	}
	if err := app.run(t.Context(), time.Minute, &WebRun{}); err == nil || !strings.Contains(err.Error(), "read-only") {
		t.Errorf("error %v, want that of a write on the follower", err)
	}
}

func TestWebReport(t *testing.T) {
	r := WebReport{Web: Web{
		Options: Options{Modes: []string{"simple"}, Clients: []int{4}},
		Lags:    []time.Duration{20 * time.Millisecond}, Proxies: []int{3}, Styles: []string{"begin"}, Levels: []string{"eventual", DefaultLevel, ReadOnlyLevel},
	}}
	add := func(round int, level string, pages, stale, onFollower int64) {
		r.Runs = append(r.Runs, WebRun{
			WebCell: r.Web.Cells()[0], Round: round, Level: level, DefaultLevel: "auto", Duration: time.Second,
			Pages: pages, HotCommits: 100, Posts: 20, StalePosts: stale, PageReads: 1000, OnFollower: onFollower,
		})
	}
	add(0, "eventual", 100, 20, 1000)
	add(0, DefaultLevel, 90, 0, 990)
	add(1, DefaultLevel, 200, 1, 970)
	add(1, "eventual", 200, 19, 1000)
	add(0, ReadOnlyLevel, 200, 20, 1000)
	text := r.Markdown()
	for _, line := range []string{
		"| 3 | 20 | begin | eventual | 39 of 40 | 100.0% | 150 (100 to 200) | 1.000 | 0.500 | 100 |\n",
		"| 3 | 20 | begin | default | 1 of 40 | 98.0% | 145 (90 to 200) | 0.950 (0.900 to 1.000) | 0.450 | 100 |\n",
		"- proxies 3: auto\n",
	} {
		if strings.Count(text, line) != 1 {
			t.Errorf("want one line %sin\n%s", line, text)
		}
	}
	if got := r.StaleAtDefault(); got != 1 {
		t.Errorf("%d stale reads at the default level, want 1", got)
	}
}
