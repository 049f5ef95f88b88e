package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/config"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// TestManual checks every fenced code block of README.md and docs/*.md. The text after the opening
// fence says how:
//
//	yaml         is loaded as a configuration; a fragment needs no nodes
//	sh           runs with bash -e against a demo cluster
//	sql          runs with psql through the proxy
//	sql console  runs with psql on the admin console
//	sql leader   runs with psql directly on the leader
//	sh syntax    is not run; its lsnproxy subcommands and flags must exist
//	text         is not checked, nor is any language followed by "other"
//
// All pages share one cluster. The blocks of a page run in order, in a database and a working
// directory of their own.
func TestManual(t *testing.T) {
	pgtest.Long(t)
	pages, err := filepath.Glob("../../docs/*.md")
	pgtest.Must(t, err)
	if len(pages) == 0 {
		t.Fatal("no pages found")
	}
	cluster := startManualCluster(t)
	for _, path := range append([]string{"../../README.md"}, pages...) {
		t.Run(filepath.Base(path), func(t *testing.T) {
			text, err := os.ReadFile(path)
			pgtest.Must(t, err)
			page := cluster.newPage(t)
			for _, err := range page.checkBlocks(string(text)) {
				t.Errorf("%s:%v", strings.TrimPrefix(path, "../../"), err)
			}
			if filepath.Base(path) == "README.md" { // privileges.md creates the same role
				pgtest.Must(t, page.checkBlock("sql leader", "DROP OWNED BY lsnproxy; DROP ROLE lsnproxy;"))
			}
		})
	}
	t.Run("control", func(t *testing.T) { testManualControl(t, cluster.newPage(t)) })
}

// testManualControl shows that each kind of block passes when it is right and fails when it is wrong.
func testManualControl(t *testing.T, page *manualPage) {
	for _, test := range []struct{ fence, right, wrong, want string }{
		{"yaml", "pool: {size: 5}", "pool: {sise: 5}", "unknown key"},
		{"yaml", "nodes: [db1:5432]\nmonitor: {password_file: /etc/lsnproxy/m.password}", "pool: {size: many}", "pool.size"},
		{"sh syntax", "sudo -u lsnproxy lsnproxy check \\\n  --offline FILE # --no", "sudo -u lsnproxy lsnproxy check \\\n  --ofline FILE", "--ofline"},
		{"sh syntax", "systemctl reload lsnproxy && lsnproxy voter add p1", "cd / && lsnproxy voter join p1", "join"},
		{"sh syntax", "lsnproxy demo -- psql -c 'x' | grep -v y", "A=b bin/lsnproxy start", "start"},
		{"sh syntax", "lsnproxy serve --set pool.size=5", "lsnproxy serve --set pool.sise=5", "pool.sise"},
		{"sh", "lsnproxy show nodes\ncurl -fsS http://127.0.0.1:9432/healthz\npsql -p 6432 -c 'SELECT 1'", "false\ntrue", "exit status 1"},
		{"sql", "CREATE TABLE t (a int);\nSHOW lsnproxy.node;", "SELECT b FROM t;\nSELECT 1;", `column "b"`},
		{"sql leader", "SELECT a FROM t;", "SHOW lsnproxy.node;", "lsnproxy.node"},
		{"sql console", "SHOW NODES;", "SHOW NODDES;", "exit status 3"},
	} {
		if errs := page.checkBlocks("```" + test.fence + "\n" + test.right + "\n```\n"); errs != nil {
			t.Errorf("a correct block fails: %v", errs)
		}
		if errs := page.checkBlocks("- item\n  ```" + test.fence + "\n" + test.wrong + "\n  ```\n"); !strings.Contains(fmt.Sprint(errs), test.want) {
			t.Errorf("%s block %q: got %v, want an error with %q", test.fence, test.wrong, errs, test.want)
		}
	}
	for text, want := range map[string]int{"```\nx\n```\n": 1, "```bash\nx\n```\n": 1, "```sh\ntrue\n": 1, "```text\nx\n```\n```ini other\nx\n```\n": 0} {
		if errs := page.checkBlocks(text); len(errs) != want {
			t.Errorf("%q: got %v, want %d errors", text, errs, want)
		}
	}
}

// manualCluster is a running demo with a leader, two followers and the admin console.
type manualCluster struct {
	host, port, httpAddr string
	leaderURL            string
	followerURLs         []string
	databases            int // number of databases created for pages
}

func startManualCluster(t *testing.T) *manualCluster {
	p := startLsnproxy(t, "demo", "--listen", "127.0.0.1:0", "--http", "127.0.0.1:0", "--set", "failover.mode=promote", "--set", "log.level=error",
		"--", "sh", "-c", `echo ready $PGHOST $PGPORT $LSNPROXY_HTTP $LSNPROXY_LEADER $LSNPROXY_FOLLOWERS; exec sleep 3600`)
	f := strings.Fields(p.awaitLine(`^ready (.*)`)[1])
	t.Cleanup(func() {
		p.signal(syscall.SIGTERM)
		p.wantExit(128 + int(syscall.SIGTERM))
	})
	return &manualCluster{host: f[0], port: f[1], httpAddr: f[2], leaderURL: f[3], followerURLs: f[4:]}
}

// manualPage checks the blocks of one page.
type manualPage struct {
	t        *testing.T
	cluster  *manualCluster
	dir      string
	database string // empty until a block needs it
}

func (c *manualCluster) newPage(t *testing.T) *manualPage {
	return &manualPage{t: t, cluster: c, dir: t.TempDir()}
}

// checkBlocks returns one error for each wrong block in markdown. An error begins with a line number.
func (p *manualPage) checkBlocks(markdown string) (errs []error) {
	var fence, indent, body string
	start := 0 // line number of the opening fence; 0 outside a block
	for i, line := range strings.Split(markdown, "\n") {
		before, after, found := strings.Cut(line, "```")
		isFence := found && strings.TrimSpace(before) == ""
		switch {
		case isFence && start == 0:
			start, fence, indent, body = i+1, strings.TrimSpace(after), before, ""
		case isFence:
			if err := p.checkBlock(fence, body); err != nil {
				errs = append(errs, fmt.Errorf("%d: ```%s: %w", start, fence, err))
			}
			start = 0
		case start > 0:
			body += strings.TrimPrefix(line, indent) + "\n"
		}
	}
	if start > 0 {
		errs = append(errs, fmt.Errorf("%d: the block is not closed", start))
	}
	return errs
}

func (p *manualPage) checkBlock(fence, body string) error {
	psql := []string{"psql", "-X", "-v", "ON_ERROR_STOP=1"}
	switch fence {
	case "text":
		return nil
	case "yaml":
		return p.loadConfig(body)
	case "sh syntax":
		return checkShellSyntax(body)
	case "sh":
		_, httpPort, _ := net.SplitHostPort(p.cluster.httpAddr)
		body = regexp.MustCompile(`\b6432\b`).ReplaceAllString(body, p.cluster.port)
		body = regexp.MustCompile(`\b9432\b`).ReplaceAllString(body, httpPort)
		return p.runProgram("", "bash", "-e", "-c", body)
	case "sql":
		return p.runProgram(body, psql...)
	case "sql console":
		return p.runProgram(body, append(psql, config.DefaultsFor(defaultHost).Console.Database)...)
	case "sql leader":
		return p.runProgram(body, append(psql, p.databaseURL(p.cluster.leaderURL))...)
	}
	if words := strings.Fields(fence); len(words) == 2 && words[1] == "other" {
		return nil
	}
	return errors.New("unknown fence; TestManual lists the known ones")
}

// loadConfig validates a configuration, after creating the files that it names under /etc/lsnproxy.
func (p *manualPage) loadConfig(text string) error {
	dir := createRecipeFiles(p.t, text)
	for name, content := range map[string]string{"pg_hba.conf": "host all all all scram-sha-256\n", "pg_ident.conf": "", "cluster.key": strings.Repeat("A", 32)} {
		pgtest.Must(p.t, os.WriteFile(filepath.Join(dir, name), []byte(content), 0o600))
	}
	text = strings.ReplaceAll(text, "/etc/lsnproxy", dir)
	source := config.Source{File: "block", Text: []byte(text), DefaultHost: defaultHost}
	if !regexp.MustCompile(`(?m)^nodes:`).MatchString(text) {
		source.Nodes = []string{"10.0.0.1:5432", "10.0.0.2:5432", "10.0.0.3:5432"}
	}
	_, err := config.Load(source)
	return err
}

// databaseURL returns a server's URL with the page's database in place of postgres.
func (p *manualPage) databaseURL(serverURL string) string {
	p.createDatabase()
	i := strings.LastIndex(serverURL, "/postgres")
	return serverURL[:i+1] + p.database + serverURL[i+len("/postgres"):]
}

// createDatabase creates the page's database, unless it exists already.
func (p *manualPage) createDatabase() {
	if p.database != "" {
		return
	}
	p.cluster.databases++
	p.database = fmt.Sprint("page", p.cluster.databases)
	pgtest.Must(p.t, p.runProgram("CREATE DATABASE "+p.database, "psql", "-X", "-v", "ON_ERROR_STOP=1", "postgres"))
}

// runProgram runs a command with the environment of `lsnproxy demo`. The error includes the output.
func (p *manualPage) runProgram(stdin string, command ...string) error {
	c := p.cluster
	var followers []string
	for _, url := range c.followerURLs {
		followers = append(followers, p.databaseURL(url))
	}
	ctx, cancel := context.WithTimeout(p.t.Context(), 30*time.Second)
	defer cancel()
	cmd := exec.CommandContext(ctx, command[0], command[1:]...)
	cmd.Dir, cmd.Stdin, cmd.WaitDelay = p.dir, strings.NewReader(stdin), time.Second
	cmd.Env = append(os.Environ(), "PGHOST="+c.host, "PGPORT="+c.port, "PGUSER=postgres", "PGDATABASE="+p.database,
		"LSNPROXY_HTTP="+c.httpAddr, "LSNPROXY_LEADER="+p.databaseURL(c.leaderURL), "LSNPROXY_FOLLOWERS="+strings.Join(followers, " "))
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("%w\n%s", err, out)
	}
	return nil
}

var (
	// shellToken matches a comment, a word with its quoted parts, or an operator.
	shellToken = regexp.MustCompile(`#.*|(?:"[^"]*"|'[^']*'|[^\s"';|&()<>])+|[;|&()<>\n]`)

	// lsnproxyCall matches the words of a command up to and including the program lsnproxy.
	lsnproxyCall = regexp.MustCompile(`^(?:(?:\w+=\S*|sudo(?: -u \S+)?|env|exec|if|then|do|while|until|!|\$|(?:docker|kubectl) exec .*?) )*(?:\S*/)?lsnproxy$`)
)

// checkShellSyntax checks the subcommands and flags of every call of lsnproxy in a shell script.
func checkShellSyntax(script string) error {
	var errs []error
	var words []string
	for _, token := range shellToken.FindAllString(strings.ReplaceAll(script, "\\\n", " ")+"\n", -1) {
		if !strings.ContainsAny(token[:1], "#;|&()<>\n") {
			words = append(words, strings.Trim(token, `"'`))
			continue
		}
		for n := len(words); n > 0; n-- {
			if lsnproxyCall.MatchString(strings.Join(words[:n], " ")) {
				if words[max(n-2, 0)] != "-u" { // in "sudo -u lsnproxy", lsnproxy is the user
					errs = append(errs, checkCommandLine(words[n:]))
				}
				break
			}
		}
		words = nil
	}
	return errors.Join(errs...)
}

// checkCommandLine checks that the subcommand, the flags and the keys given with --set exist. It
// ignores other values, which may be placeholders.
func checkCommandLine(args []string) error {
	if i := slices.Index(args, "--"); i >= 0 {
		args = args[:i]
	}
	program := newRootCommand()
	program.InitDefaultHelpCmd()
	program.InitDefaultCompletionCmd()
	cmd, rest, err := program.Find(args)
	if err != nil {
		return err
	}
	cmd.InitDefaultHelpFlag()
	cmd.InitDefaultVersionFlag()
	if cmd.HasSubCommands() && len(rest) > 0 && !strings.HasPrefix(rest[0], "-") {
		return fmt.Errorf("%s has no subcommand %s", cmd.CommandPath(), rest[0])
	}
	for i, arg := range rest {
		flag, _, _ := strings.Cut(arg, "=")
		name, isLong := strings.CutPrefix(flag, "--")
		isShort := !isLong && len(flag) > 1 && flag[0] == '-'
		if isLong && cmd.Flag(name) == nil || isShort && cmd.Flags().ShorthandLookup(flag[1:2]) == nil {
			return fmt.Errorf("%s has no flag %s", cmd.CommandPath(), flag)
		}
		if i > 0 && rest[i-1] == "--set" && flag != strings.ToUpper(flag) {
			if _, err := config.Load(config.Source{Overrides: []string{arg}}); strings.Contains(fmt.Sprint(err), "unknown key") {
				return fmt.Errorf("--set %s: unknown key", flag)
			}
		}
	}
	return nil
}
