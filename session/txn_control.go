package session

import (
	"github.com/lsnproxy/lsnproxy/internal/request"
	"github.com/lsnproxy/lsnproxy/route"
)

// detectLeadingBegin reports whether the messages read so far are a BEGIN that the proxy can respond to
// before it reads the rest of the request, and sets b.leadingBegin accordingly. Drivers send BEGIN
// together with the first query, which can then be routed separately.
func (s *session) detectLeadingBegin(b *request.Batch) bool {
	if b.Class.Reason != route.ReasonTransaction || !s.req.HasExecute || !s.mayDeferBegin(&b.Class) || s.policy.Session.Advise ||
		!s.cursors.IsEmpty() || b.Class.Kind == route.Begin && !s.policy.Session.Optimistic {
		return false
	}
	b.LeadingBegin = true
	_, ok := s.req.ParseTxnControl(b)
	b.LeadingBegin = ok && s.req.MaySplit(b, b.Class.Kind == route.BeginReadOnly)
	return b.LeadingBegin
}
