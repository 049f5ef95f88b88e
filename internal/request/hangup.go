package request

import (
	"slices"

	"github.com/lsnproxy/lsnproxy/internal/exchange"
	"github.com/lsnproxy/lsnproxy/internal/sqltext"
	"github.com/lsnproxy/lsnproxy/wire"
)

// CanEndWithoutLosingWrite reports whether the session can end now without losing a write that the server
// would have committed on a direct connection.
func (r *Request) CanEndWithoutLosingWrite() bool {
	c := &r.Cycle
	if !slices.ContainsFunc(c.Steps, func(st exchange.Step) bool { return st.Action != exchange.ActionConsume }) {
		return false // the proxy's own query is running, and the client's batch waits behind it
	}
	// If the commands that apply the settings fail, the batch is skipped and must be sent again.
	awaitsSettings := slices.ContainsFunc(c.Pending(), func(st exchange.Step) bool { return st.SyncsSettings() })
	sent := c.SentToServer && len(r.Out) == 0 && !c.IsCopying() && !awaitsSettings
	return (sent || !r.Txn.MayHaveCommitted(&c.Class)) && !r.laterInputMayWrite()
}

// laterInputMayWrite reports whether a client that is gone has sent anything after the current batch
// that may write or commit. Input that does not fit in the buffer counts as a write.
func (r *Request) laterInputMayWrite() bool {
	return r.ClientBytesLeft > 0 || r.Client.BytesToSkip > 0 || !r.Client.ReadRemaining() || r.Client.HasMessage(r.BatchLen, r.messageMayWrite)
}

// messageMayWrite reports whether a client message that has not been added to a batch may be part of
// a write or a commit.
func (r *Request) messageMayWrite(typ byte, body []byte) bool {
	switch typ {
	case wire.Query, wire.Parse, wire.Bind:
		class, ok := r.ClassifyUnreadMessage(typ, body)
		return ok && !sqltext.IsRead(class.Kind)
	case wire.Execute:
		return r.Txn.UnexecutedClass() != nil
	case wire.Describe, wire.Close, wire.Flush, wire.Sync: // a Sync commits what the current batch has written
		return r.AwaitingSync && !sqltext.IsRead(r.Class.Kind)
	}
	return true
}
