package convert

import (
	"fmt"
	"os"
	"slices"
	"strings"

	"github.com/lsnproxy/lsnproxy/internal/pgbouncer"
)

// convertHBA translates auth_hba_file into auth.rules. The file cannot serve as auth.hba_file:
// lsnproxy reads that as PostgreSQL does, and would apply the lines that PgBouncer skips.
func (c *conversion) convertHBA(file string) {
	if file == "" {
		c.addRefusal("auth_type = hba", "it needs auth_hba_file")
		return
	}
	lines, err := pgbouncer.ParseHBA(file, os.ReadFile)
	if err != nil {
		c.addRefusal("auth_hba_file", err.Error())
		return
	}
	c.addNote("auth_hba_file", "its lines are now auth.rules; lsnproxy does not read the file")
	for _, l := range lines {
		what := fmt.Sprintf("auth_hba_file: line %d", l.Number)
		if l.Ignored != "" {
			c.addNote(what, "it is left out, as PgBouncer does not apply it: "+l.Ignored)
			continue
		}
		method := l.Method
		if method == "peer" && l.Type != "local" || method == "cert" && l.Type == "local" {
			method = "reject" // no client can pass this method on this connection type
		}
		rule := map[string]any{
			"databases": c.convertHBANames(what, l.Databases, "all", "sameuser"),
			"users":     c.convertHBANames(what, l.Users, "all"),
			"addresses": []string{"local"},
			"method":    c.convertMethod(what, method),
		}
		if l.Type != "local" {
			rule["addresses"] = []string{l.Network.String()}
		}
		if l.Type == "hostssl" || l.Type == "hostnossl" {
			rule["tls"] = l.Type == "hostssl"
		}
		c.rules = append(c.rules, rule)
	}
}

// convertHBANames refuses the names that have another meaning in auth.rules.
func (c *conversion) convertHBANames(what string, tokens []pgbouncer.Token, keywords ...string) (names []string) {
	for _, t := range tokens {
		isKeyword := !t.Quoted && slices.Contains(keywords, t.Text)
		isSpecial := t.Text == "" || strings.ContainsAny(t.Text[:1], "+@/") ||
			slices.Contains([]string{"all", "sameuser", "samerole", "samegroup", "replication"}, t.Text)
		if isSpecial && !isKeyword {
			c.addRefusal(what, fmt.Sprintf("auth.rules cannot match %q as PgBouncer does", t.Text))
		}
		names = append(names, t.Text)
	}
	return names
}
