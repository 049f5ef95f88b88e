package sessionstate

import (
	"errors"
	"fmt"

	"github.com/lsnproxy/lsnproxy/internal/memory"
	"github.com/lsnproxy/lsnproxy/lsn"
	"github.com/lsnproxy/lsnproxy/topology"
)

// Tokens holds what a session has written and read. The positions are written as session tokens,
// which name their database system. The zero position is the empty string.
type Tokens struct {
	Token     string `json:"token,omitempty"` // the current token
	Reported  string `json:"told,omitempty"`  // the token last reported to the client
	Lost      string `json:"lost,omitempty"`  // the position of a lost write
	ReportDue bool   `json:"owed,omitempty"`  // the token must be reported again
}

// NewTokens returns the tokens for a session's positions in the cluster that v describes.
func NewTokens(v *topology.View, m memory.ExportedState) Tokens {
	token := func(p lsn.Position) string {
		if p.IsZero() {
			return ""
		}
		p.Timeline = v.TimelineNumber(p.Timeline)
		return v.Token(p).String()
	}
	return Tokens{Token: token(m.Token), Reported: token(m.Reported), Lost: token(m.Lost), ReportDue: m.ReportDue}
}

// Positions returns the session's positions. It fails if a token is invalid or belongs to another
// database system than the given one, which is 0 if it is not known yet.
func (t Tokens) Positions(system uint64) (memory.ExportedState, error) {
	var errs error
	position := func(text string) lsn.Position {
		token, err := lsn.ParseToken(text)
		if err == nil && token != (lsn.Token{}) && system != 0 && token.System != system {
			err = fmt.Errorf("session token belongs to database system %d, but this cluster is system %d", token.System, system)
		}
		errs = errors.Join(errs, err)
		return token.Position
	}
	m := memory.ExportedState{Token: position(t.Token), Reported: position(t.Reported), Lost: position(t.Lost), ReportDue: t.ReportDue}
	return m, errs
}
