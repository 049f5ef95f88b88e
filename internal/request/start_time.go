package request

import (
	"encoding/binary"

	"github.com/lsnproxy/lsnproxy/internal/clientsettings"
	"github.com/lsnproxy/lsnproxy/internal/txn"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

// CallsStartTime reports whether the current batch may call a function such as now().
func (r *Request) CallsStartTime(class *route.Class) bool {
	return r.findStartTime(class, route.CallsStartTime, func([]byte) bool { return false })
}

// UsesStartTime is like CallsStartTime, but also counts literals and parameters such as 'today', whatever their type.
func (r *Request) UsesStartTime(class *route.Class) bool {
	return r.findStartTime(class, route.Timely, bindsStartTime)
}

func (r *Request) findStartTime(class *route.Class, inText, inBind func([]byte) bool) bool {
	if class.Timed && r.HasBind {
		return true
	}
	var scan textScan
	for i := range r.Steps {
		switch st := &r.Steps[i]; {
		case st.Type == wire.Query && inText(r.Settings.Syntax.Masked(r.StepBody(st))):
			return true
		case st.Type == wire.Bind && st.Stmt != nil:
			if text, ok := scan.next(st.Stmt); !ok || inText(r.Settings.Syntax.Masked(text)) || inBind(r.StepBody(st)) {
				return true
			}
		}
	}
	return false
}

// bindsStartTime reports whether a Bind message has a parameter such as 'now'.
func bindsStartTime(bind []byte) bool {
	_, rest, _ := wire.CString(bind)
	_, rest, _ = wire.CString(rest)
	if len(rest) < 2 {
		return false // the server will reject the malformed message
	}
	const longest = 200 // a longer value is not a date, and prose often contains words like "now"
	rest = rest[min(len(rest), 2+2*int(binary.BigEndian.Uint16(rest))):]
	if len(rest) < 2 {
		return false
	}
	count, rest := binary.BigEndian.Uint16(rest), rest[2:]
	for ; count > 0 && len(rest) >= 4; count-- {
		size := min(max(0, int(int32(binary.BigEndian.Uint32(rest)))), len(rest)-4)
		if size <= longest && route.TimelyValue(rest[4:4+size]) {
			return true
		}
		rest = rest[4+size:]
	}
	return false
}

// EntryToKeepStartTime reports whether a batch that would take its transaction to the leader stays on the follower for the sake of
// now(), and returns what to record for it. It stays if it only reads and changes local settings, and the transaction can still move later.
func (r *Request) EntryToKeepStartTime(b *Batch) (entry txn.Entry, stays bool) {
	if !r.Txn.Record().UsedStartTime() || !b.Complete || b.Size > clientsettings.MaxBytes || r.Settings.WouldExceedLimit(&b.Class) {
		return entry, false
	}
	inOneString := b.Class.Multi && r.HasQuery()
	stays = !r.Executes(b, func(c *route.Class) bool {
		return c.Kind != route.Read && (inOneString || c.Reason != route.ReasonSetting || c.Sets != "" || c.Pin != route.PinNone)
	})
	if inOneString {
		return txn.ReadEntry(), stays && r.MayReadRows(b)
	}
	return r.TxnEntry(&b.Class), stays
}
