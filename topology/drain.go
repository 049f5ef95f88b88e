package topology

import "strings"

// DrainCause is a set of reasons for which a follower is out of read rotation.
type DrainCause uint8

// The reasons for draining a follower.
const (
	DrainedByOperator DrainCause = 1 << iota
	DrainedByPatroni             // the node has the tag noloadbalance in Patroni
)

// String describes the causes in the set, or returns "" if the set is empty.
func (c DrainCause) String() string {
	var causes []string
	if c&DrainedByOperator != 0 {
		causes = append(causes, "drained by an operator")
	}
	if c&DrainedByPatroni != 0 {
		causes = append(causes, "tagged noloadbalance in Patroni")
	}
	return strings.Join(causes, " and ")
}

// StateName returns the node's state as it is shown to operators: "drained" for a follower that
// would serve reads if it were not drained, and otherwise the name of State.
func (n *Node) StateName() string {
	if n.State == Usable && n.Drained != 0 {
		return "drained"
	}
	return n.State.String()
}
