package topology

import "strings"

// Text returns one line for each node that is not Removed, with its address, role, state and
// detail.
func (v *View) Text() string {
	var lines []string
	for i := range v.Nodes {
		n := &v.Nodes[i]
		if n.State == Removed {
			continue
		}
		line := n.Address + ": " + n.Role.String() + ", " + n.StateName()
		if n.Detail != "" {
			line += ": " + n.Detail
		}
		lines = append(lines, line)
	}
	return strings.Join(lines, "\n")
}
