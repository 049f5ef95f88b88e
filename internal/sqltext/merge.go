package sqltext

import "github.com/lsnproxy/lsnproxy/route"

// IsRead reports whether a statement of this kind is a read, or is empty.
func IsRead(k route.Kind) bool { return k == route.Read || k == route.Empty }

// Merge adds the class of one more statement to that of several, which is ignored for the first. Statements that are all
// reads count as one read, and so does a SHOW of one of the proxy's variables. Merge may change next.
func Merge(all, next *route.Class, first bool) {
	if next.Kind == route.Own {
		next.Kind = route.Read
	}
	switch {
	case first:
		*all = *next
	case *all == *next: // usually the Parse and the Bind of one statement
	case IsRead(all.Kind) && IsRead(next.Kind):
		*all = route.Join(*all, *next)
		all.Kind, all.Reason, all.Multi = route.Read, route.ReasonRead, false
	default:
		*all = route.Join(*all, *next)
	}
}
