package adminclient

import (
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/lsnproxy/lsnproxy/admin"
)

// healthLabels maps the states of a verdict to the words that status prints.
var healthLabels = map[string]string{"good": "ok", "care": "WARNING", "bad": "BLOCKED"}

// printHealth prints the health verdict, its warnings and the holders of exhausted pools. It prints
// nothing for an older proxy, which reports no verdict.
func printHealth(w io.Writer, s *admin.Status) {
	h := s.Health
	if h == nil {
		return
	}
	line := func(prefix, text string) {
		if text != "" {
			fmt.Fprintln(w, prefix+text)
		}
	}
	if line("health: "+healthLabels[h.Verdict.State]+". ", h.Verdict.Title); h.Blocked() {
		line("  ", h.Verdict.Why)
		line("  hint: ", h.Verdict.Remedy)
	}
	for _, c := range h.Concerns {
		if s.Failover == nil || !slices.Contains(s.Failover.Concerns, c) { // formatFailoverStatus prints those
			line("  - ", strings.TrimSpace(c.Node+" "+c.Why))
			line("    hint: ", c.Remedy)
		}
	}
	if len(h.Holders) > 0 {
		fmt.Fprintln(w, "\nID\tCLIENT\tUSER\tDATABASE\tAPPLICATION\tSTATE\tHELD FOR\tNODE")
	}
	for _, c := range h.Holders {
		state := c.State
		if c.Pinned != "" {
			state += ", pinned: " + c.Pinned
		}
		held := time.Duration(c.Seconds * float64(time.Second)).Round(time.Millisecond)
		fmt.Fprintf(w, "%d\t%s\t%s\t%s\t%s\t%s\t%v\t%s\n",
			c.ID, c.Address, c.User, c.Database, c.Application, state, held, c.Node)
	}
	fmt.Fprintln(w)
}
