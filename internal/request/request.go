package request

import (
	"github.com/lsnproxy/lsnproxy/internal/clienterr"
	"github.com/lsnproxy/lsnproxy/internal/clientsettings"
	"github.com/lsnproxy/lsnproxy/internal/definitions"
	"github.com/lsnproxy/lsnproxy/internal/exchange"
	"github.com/lsnproxy/lsnproxy/internal/frontend"
	"github.com/lsnproxy/lsnproxy/internal/held"
	"github.com/lsnproxy/lsnproxy/internal/prepared"
	"github.com/lsnproxy/lsnproxy/internal/reuse"
	"github.com/lsnproxy/lsnproxy/internal/setting"
	"github.com/lsnproxy/lsnproxy/internal/sqltext"
	"github.com/lsnproxy/lsnproxy/internal/txn"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

// Session is what a Request asks of its session while it reads a batch.
type Session interface {
	// EndsBatchBefore reports whether the batch is to be served before a Parse or Bind of the given size is added to it. It may
	// read more input.
	EndsBatchBefore(b *Batch, typ byte, size int) bool
	// IsTxnForFollower reports whether the client is in a transaction that is on a follower or may begin on one, and that could
	// move to the leader.
	IsTxnForFollower() bool
	// MustWaitForLeaderConn reports whether all connections to the leader belong to other sessions.
	MustWaitForLeaderConn() bool
}

// Deps are the parts of a session that a Request works with.
type Deps struct {
	Session    Session
	Client     *frontend.Conn
	Settings   *clientsettings.State
	Statements *prepared.Set
	Txn        *txn.Txn
	Held       *held.State
	Reuse      *reuse.Guard
	DB         *definitions.Database
	Loop       *Loop

	Database    string // as the client names it
	Fingerprint string // of the login of the session's server connections
	PID         uint32
}

// Request reads a client's batches, and knows what the current one does.
type Request struct {
	Deps
	Cycle

	DefaultsUse         setting.DefaultsUse // how the batch depends on the default values of settings
	SkipsBlockCheck     bool                // the batch runs even if the administrator has blocked its statements
	Conflicted          bool                // a recovery conflict has cancelled the read, or an earlier execution of the same statement
	WasSplit            bool                // the client has a response to an earlier part of its current request
	MaySuppressWarnings bool                // the transaction may have changed client_min_messages (commit.go)

	portalPurposes map[string]portalPurpose // the portals whose rows the proxy replaces, by name
}

// maxParseLen is the longest Parse message that is buffered. It exceeds sqltext.MaxLen, the limit for a Query, because a
// statement that is too long to store pins its session to the connection that prepared it.
const maxParseLen = 32 << 20

// MaxHeldBytes limits how many bytes of a batch or its response the proxy buffers so that it
// can retry the batch on another connection.
const MaxHeldBytes = 256 << 10

// Read reads from the client until the buffer holds a complete batch, or the part of a batch
// that must be forwarded now. It appends each message to r.Steps, the queue of messages that
// await a response.
func (r *Request) Read(b *Batch) error {
	for {
		if r.Client.BytesToSkip > 0 {
			if r.Client.In.Len() == 0 {
				if err := r.Client.Read(); err != nil {
					return err
				}
			}
			r.Client.DiscardSkipped()
			continue
		}
		data := r.Client.In.Bytes()[b.Size:]
		typ, size, ok, err := exchange.ClientHeader(data)
		if exchange.MustFollowEarlierMessages(typ, ok, err) && b.Size > 0 {
			b.EndsWithFlush = true
			return nil
		}
		if err != nil {
			return err
		}
		if ok && exchange.IsCopyMessage(typ) {
			r.Client.BytesToSkip = size
			continue
		}
		if ok && (typ == wire.Parse || typ == wire.Bind) {
			if r.Session.EndsBatchBefore(b, typ, size) {
				return nil
			}
			data = r.Client.In.Bytes()[b.Size:] // that may have read more
		}
		if ok && r.MustStream(data, typ, size) || r.IsFull() || ok && b.MustBeCutBefore(typ) {
			return nil
		}
		if ok && size <= len(data) {
			if typ == wire.Flush && size == wire.HeaderLen {
				b.Size += size
				b.EndsWithFlush = true
				return nil
			}
			if err := r.AddMessage(b, typ, data[:size]); err != nil {
				return err
			}
			if b.Complete {
				return nil
			}
			continue
		}
		if b.Size > 0 && b.Size >= MaxHeldBytes || b.needsServer && r.Client.IsStalled() {
			return nil
		}
		if err := r.Client.GrowAndRead(b.Size + max(size, wire.HeaderLen)); err == clienterr.ErrDisconnect && r.HasExecute {
			return nil // the client is gone, but an Execute of COMMIT needs no Sync
		} else if err != nil {
			return err
		}
		r.Client.Waiter.Cancelled = false // ignore a cancel request that arrived before there was a query to cancel
	}
}

// maxBufferedLen returns the maximum length of a message of type typ that is buffered whole. A
// longer message is streamed to the server.
func (r *Request) maxBufferedLen(typ byte) int {
	switch {
	case typ == wire.Query:
		return sqltext.MaxLen
	case typ == wire.Bind && r.Session.IsTxnForFollower(): // a streamed Bind would take the transaction to the leader
		return sqltext.MaxLen
	case typ == wire.Parse:
		return maxParseLen
	}
	return MaxHeldBytes
}

// MustStream reports whether the client message at the front of data, of which at least the
// header has arrived, must be streamed to the leader instead of being buffered and stored.
func (r *Request) MustStream(data []byte, typ byte, size int) bool {
	if size > r.maxBufferedLen(typ) {
		return true
	}
	if typ != wire.Parse || len(data) == wire.HeaderLen {
		return false
	}
	return !r.Statements.HasRoom(size, data[wire.HeaderLen] == 0)
}

// StartsWithLongMessage reports whether the batch's first message has the given type and must be streamed,
// so that nothing else is known about the batch.
func (r *Request) StartsWithLongMessage(b *Batch, typ byte) bool {
	return b.Size == 0 && !b.Complete && r.Client.In.Bytes()[0] == typ
}

// Split is what MaySplit has decided for a batch.
type Split uint8

const (
	splitUndecided Split = iota
	SplitAllowed
	splitRefused
)

// MaySplit reports whether the proxy may respond to the batch, although the client has not asked for a
// response yet. That could make a write get lost (see flushUnlessEarly), so the rest of the request must have
// arrived. Or the transaction must be read-only, and not end in what has. It may read from the client.
func (r *Request) MaySplit(b *Batch, readOnly bool) bool {
	if b.Split == splitUndecided {
		b.Split = splitRefused
		if r.WasSplit || r.Client.BufferRestOfRequest(b.Size) || readOnly && !r.Client.HasMessage(0, r.messageMayEndTxn) {
			b.Split = SplitAllowed
		}
	}
	return b.Split == SplitAllowed
}

// messageMayEndTxn reports whether a client message that has not been added to a batch has a statement that
// may end the transaction.
func (r *Request) messageMayEndTxn(typ byte, body []byte) bool {
	class, ok := r.ClassifyUnreadMessage(typ, body)
	return ok && class.MayEndTransaction() && class.Reason != route.ReasonSavepoint
}
