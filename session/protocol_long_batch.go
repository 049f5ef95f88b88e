package session

// A client can send any number of messages before its Sync. The proxy forwards such a batch in
// parts, and limits how many of its messages it tracks.

// maxPendingSteps limits the messages that await a response. Finding a statement by name searches
// them, so the limit also bounds the time for each message.
const maxPendingSteps = 4096

// longBatchPeriod is how many bytes of a batch are forwarded between two calls of dropCompletedSteps.
const longBatchPeriod = 1 << 20

// hasTooManyPendingSteps reports whether the client's next message must wait for responses. The
// server must then be sent a Flush, because it buffers short responses.
func (c *cycle) hasTooManyPendingSteps() bool { return len(c.steps)-c.nextPending >= maxPendingSteps }

// dropCompletedSteps adds the messages that have their responses to the statistics, and forgets them.
func (s *session) dropCompletedSteps() {
	c := &s.cycle
	if c.hasFailedStep || c.responseHeld {
		return
	}
	all, done := c.steps, c.nextPending
	c.steps = all[:done]
	s.finishSteps()
	s.requestStart = s.loop.Clock() // the time so far belongs to the dropped statements
	c.steps = all[:copy(all, all[done:])]
	clear(all[len(c.steps):])
	c.nextPending, c.nextUnsent = 0, c.nextUnsent-done
}
