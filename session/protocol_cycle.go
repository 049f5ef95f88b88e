package session

// cleanUpAfterBatch resets the per-batch state.
func (s *session) cleanUpAfterBatch() {
	s.out.SettingsDenied = false
	s.checkout.ReleaseReserved()
	s.finishSteps()
	clear(s.req.Steps)
	s.req.Reset()
}

// finishSteps adds the batch's messages to the statistics, and releases what they hold.
func (s *session) finishSteps() {
	s.recordQueryStats()
	s.req.ReleaseSteps()
}
