package adminclient

import (
	"fmt"
	"io"
	"reflect"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/lsnproxy/lsnproxy/admin"
	"github.com/lsnproxy/lsnproxy/internal/walstream"
)

// printStatus prints a status as text.
func printStatus(to io.Writer, s *admin.Status) error {
	escapeStrings(reflect.ValueOf(s))
	w := tabwriter.NewWriter(to, 0, 8, 2, ' ', 0)
	printHealth(w, s)
	if c := s.Cluster; c != nil {
		printCluster(w, c)
	} else {
		fmt.Fprintf(w, "standalone proxy, version %s\n\n", s.Version)
	}
	if s.ReadOnly != "" {
		fmt.Fprintf(w, "WRITES UNAVAILABLE: %s\n\n", s.ReadOnly)
	}
	fmt.Fprintln(w, "NODE\tROLE\tSTATE\tTIMELINE\tLSN\tLAG\tDETAIL")
	for _, n := range s.Nodes {
		role := n.Role
		if n.Leader {
			role += " *"
		}
		fmt.Fprintf(w, "%s\t%s\t%s\t%d\t%s\t%s\t%s\n", n.Address, role, n.State, n.Timeline, n.Position, n.Lag, n.Detail)
	}
	if err := w.Flush(); err != nil {
		return err
	}
	text := ""
	if s.Reads != nil {
		text = formatFreshnessStatus(s.Reads)
	}
	if s.Failover != nil {
		text += formatFailoverStatus(s.Failover)
	}
	_, err := io.WriteString(to, text)
	return err
}

// formatFailoverStatus formats the failover progress, the forecast for the next failover and the warnings,
// each with its suggested action.
func formatFailoverStatus(f *admin.FailoverState) string {
	var b strings.Builder
	entry := func(what, why, remedy string) {
		fmt.Fprintf(&b, "%s", what)
		if why != "" {
			fmt.Fprintf(&b, "  %s", why)
		}
		if remedy != "" {
			fmt.Fprintf(&b, "\n  hint: %s", remedy)
		}
		b.WriteString("\n")
	}
	b.WriteString("\n")
	if f.Coordinates {
		state := f.Phase
		if f.Blocked {
			state += ", BLOCKED"
		} else if f.Phase == "steady" && len(f.Concerns) > 0 {
			state += ", with warnings"
		}
		entry("failover: "+state, f.Why, f.Remedy)
	}
	if len(f.Agents) > 0 {
		entry("agents: "+strings.Join(f.Agents, ", "), "", "")
	}
	if f.Maintenance != nil {
		entry("maintenance: until "+f.Maintenance.Local().Format(time.DateTime)+"; an unresponsive leader is not replaced", "", "")
	}
	if next := f.Forecast; next != nil && next.Blocked {
		entry("if the leader failed now: BLOCKED", next.Why, next.Remedy)
	} else if next != nil {
		entry("if the leader failed now: "+next.Leader+" is next to be promoted", next.Why, next.Remedy)
	}
	for _, c := range f.Concerns {
		entry("warning: "+c.Node, c.Why, c.Remedy)
	}
	return b.String()
}

func printCluster(w io.Writer, c *admin.Cluster) {
	coordinator := c.Coordinator
	if coordinator == "" {
		coordinator = "none"
	}
	leader := c.Decree.Leader
	if leader == "" {
		leader = "none"
	}
	lease := "none"
	if c.Lease.Seconds > 0 {
		lease = fmt.Sprintf("%.1fs left, epoch %d", c.Lease.Seconds, c.Lease.Epoch)
		if c.Lease.Unlimited() {
			lease = fmt.Sprintf("does not expire, epoch %d", c.Lease.Epoch)
		}
		if c.Lease.Retiring {
			lease += ", only for running writes"
		}
	}
	fmt.Fprintf(w, "coordinator:\t%s, term %d\n", coordinator, c.Term)
	// Scripts parse this line, so it keeps its released form.
	fmt.Fprintf(w, "decree:\tepoch %d: %s leads on timeline %d\n", c.Decree.Epoch, leader, c.Decree.Timeline)
	fmt.Fprintf(w, "write lease of %s:\t%s\n", c.Self, lease)
	if c.Trouble != "" {
		fmt.Fprintf(w, "problem:\t%s\n", c.Trouble)
	}
	fmt.Fprintln(w)
	printMembers(w, c)
	if len(c.Failovers) > 0 {
		fmt.Fprintln(w, "\nEPOCH\tFROM\tTO\tTRIGGER\tTIMELINE\tPROMOTED\tMAX BYTES LOST\t")
	}
	for _, f := range c.Failovers {
		more := ""
		if f.Unplaced {
			more = ", plus commits with an unknown LSN"
		} else if f.OldLeaderUnseen {
			more = " or more: the end of the former leader's WAL is unknown"
		}
		fmt.Fprintf(w, "%d\t%s\t%s\t%s\t%d\t%s\t%d%s\t\n", f.Epoch, f.Old, f.New, f.Trigger, f.Timeline, f.PromotedAt.Format(time.DateTime), f.LostAtMost, more)
	}
	fmt.Fprintln(w)
}

func printMembers(w io.Writer, c *admin.Cluster) {
	fmt.Fprintln(w, "PROXY\tVOTER\tHEALTH\tSINCE\tLISTEN\tHTTP\tVERSION\t")
	for _, m := range c.Members {
		votes := "no"
		if m.Votes {
			votes = "yes"
		}
		fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\t%s\t%s\t\n", m.ID, votes, m.Health, m.Since.Format(time.DateTime), m.Client, m.HTTP, m.Version)
	}
}

// formatFreshnessStatus formats the state of the WAL stream and how level auto gets the leader's LSN.
func formatFreshnessStatus(s *admin.ReadsStatus) string {
	text := "\nWAL stream: " + s.Stream.State
	if s.Stream.State == string(walstream.Streaming) {
		text += "; a read waits only for commits on its own tables\n"
	} else {
		text += formatStreamProblem(s.Stream.Why, s.Stream.Remedy)
	}
	switch {
	case s.Alone:
		return text + "level auto: this is the only proxy, so reads do not query the leader's LSN\n"
	case s.OtherProxies > 0:
		return text + fmt.Sprintf("level auto: reads query the leader's LSN (other proxies: %d)\n", s.OtherProxies)
	}
	return text + "level auto: reads query the leader's LSN until this is known to be the only proxy\n"
}

// formatStreamProblem returns the rest of a status line about an unused WAL stream: the reason and
// the suggested action.
func formatStreamProblem(why, remedy string) (text string) {
	if why != "" {
		text = ": " + why
	}
	if remedy != "" {
		text += ". Reads stay correct, but fewer run on followers\n  hint: " + remedy
	}
	return text + "\n"
}
