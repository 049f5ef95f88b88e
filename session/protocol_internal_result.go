package session

import (
	"encoding/binary"

	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/topology"
	"github.com/lsnproxy/lsnproxy/wire"
)

// Several internal queries can be sent with one batch, and some return text that the client chose,
// as set_config does. So the step that awaits a result says what it is. A result is never
// recognized by its form, and one that no step asked for is dropped.

// resultKind says which field of internalResults receives the result of an internal query.
type resultKind uint8

const (
	resultIgnored resultKind = iota
	resultText
	resultLSN
	resultSnapshot
	resultSettings
	resultParseSettings // stored in the step's statement instead
)

// internalResults holds the server's responses to internal queries.
type internalResults struct {
	text             string            // result of queryValue
	lsn              lsn.LSN           // result of queueLSNCall; 0 if the call failed
	snapshot         topology.Snapshot // result of queueSnapshotCall; zero if the call failed
	settingsRow      []byte            // result of the query for the session's settings
	paramDescription string            // ParameterDescription from an internal Describe
	errorResponse    []byte            // ErrorResponse to an internal message, if any
}

// storeRow stores the first column of a DataRow that responds to an internal query.
func (r *internalResults) storeRow(kind resultKind, msg []byte) {
	switch kind {
	case resultText:
		r.text = string(firstColumn(msg))
	case resultSettings:
		r.settingsRow = firstColumn(msg)
	}
}

// storeFunctionResult stores the FunctionCallResponse to a call that the proxy sent.
func (r *internalResults) storeFunctionResult(kind resultKind, msg []byte) error {
	value, err := wire.FunctionResult(msg)
	switch {
	case err != nil:
		return &connLostError{cause: err}
	case kind == resultLSN && len(value) == 8:
		r.lsn = lsn.LSN(binary.BigEndian.Uint64(value))
	case kind == resultSnapshot:
		if snapshot, ok := topology.ParseSnapshot(value); ok {
			r.snapshot = snapshot
		}
	}
	return nil
}

// firstColumn returns a copy of the first column of a complete DataRow, or nil if it is NULL or
// missing.
func firstColumn(msg []byte) []byte {
	b := wire.Body(msg)
	if len(b) < 6 {
		return nil
	}
	n := int32(binary.BigEndian.Uint32(b[2:]))
	if n < 0 || int(n) > len(b)-6 {
		return nil
	}
	return append([]byte(nil), b[6:6+n]...)
}
