package session

import "github.com/lsnproxy/lsnproxy/internal/request"

// host is a session as the packages below it see it. It implements the interface Session of each.
type host session

func (h *host) EndsBatchBefore(b *request.Batch, typ byte, size int) bool {
	if (*session)(h).detectLeadingBegin(b) {
		return true
	}
	b.EndsWithFlush = (*session)(h).mustSplitFollowerTxnBatch(b, typ, size)
	return b.EndsWithFlush
}

func (h *host) IsTxnForFollower() bool      { return (*session)(h).isTxnForFollower() }
func (h *host) MustWaitForLeaderConn() bool { return (*session)(h).mustWaitForLeaderConn() }
