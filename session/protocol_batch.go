package session

import (
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/wire"
)

func newProtocolError(text string) error {
	return &wire.Error{Severity: "FATAL", Code: sqlstate.ProtocolViolation, Message: text}
}
