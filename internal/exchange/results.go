package exchange

import (
	"encoding/binary"

	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/topology"
	"github.com/lsnproxy/lsnproxy/wire"
)

// Several internal queries can be sent with one batch, and some return text that the client chose,
// as set_config does. So the step that awaits a result says what it is. A result is never
// recognized by its form, and one that no step asked for is dropped.

// ResultKind says which field of Results receives the result of an internal query.
type ResultKind uint8

// The values of ResultKind.
const (
	ResultIgnored ResultKind = iota
	ResultText
	ResultLSN
	ResultSnapshot
	ResultSettings
	ResultParseSettings // stored in the step's statement instead
)

// Results holds the server's responses to internal queries.
type Results struct {
	Text             string            // the first column of the last row
	LSN              lsn.LSN           // 0 if the call failed
	Snapshot         topology.Snapshot // zero if the call failed
	SettingsRow      []byte            // result of the query for the session's settings
	ParamDescription string            // ParameterDescription from an internal Describe
	ErrorResponse    []byte            // ErrorResponse to an internal message, if any
}

// StoreRow stores the first column of a DataRow that responds to an internal query.
func (r *Results) StoreRow(kind ResultKind, msg []byte) {
	switch kind {
	case ResultText:
		r.Text = string(FirstColumn(msg))
	case ResultSettings:
		r.SettingsRow = FirstColumn(msg)
	}
}

// StoreFunctionResult stores the FunctionCallResponse to a call that the proxy sent.
func (r *Results) StoreFunctionResult(kind ResultKind, msg []byte) error {
	value, err := wire.FunctionResult(msg)
	switch {
	case err != nil:
		return err
	case kind == ResultLSN && len(value) == 8:
		r.LSN = lsn.LSN(binary.BigEndian.Uint64(value))
	case kind == ResultSnapshot:
		if snapshot, ok := topology.ParseSnapshot(value); ok {
			r.Snapshot = snapshot
		}
	}
	return nil
}

// FirstColumn returns a copy of the first column of a complete DataRow, or nil if it is NULL or
// missing.
func FirstColumn(msg []byte) []byte {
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

// FailedWith reports whether an internal query has failed with the given SQLSTATE.
func (r *Results) FailedWith(code string) bool {
	return r.ErrorResponse != nil && string(wire.Field(r.ErrorResponse, 'C')) == code
}
