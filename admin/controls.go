package admin

import (
	"context"
	"errors"
	"strings"
	"time"
)

// Control is a restriction that an operator has put in force, such as a pause, a blocked statement
// or a drained follower.
type Control struct {
	Kind   string    `json:"kind"`
	Target string    `json:"target,omitempty"` // a database, fingerprint or node; empty means all
	Since  time.Time `json:"since"`
	By     string    `json:"by,omitempty"` // ID of the proxy that received the command, in a cluster
}

// The values of Control.Kind. The first three affect one proxy, and the others all proxies of a
// cluster.
const (
	ControlPause       = "pause"
	ControlSuspend     = "suspend"
	ControlDisable     = "disable"
	ControlPauseWrites = "pause writes"
	ControlBlock       = "block"
	ControlDrain       = "drain"
)

// Undo returns the console command that lifts the control.
func (c Control) Undo() string {
	switch {
	case c.Kind == ControlPauseWrites:
		return "RESUME WRITES"
	case c.Kind == ControlBlock:
		return "UNBLOCK " + c.Target
	case c.Kind == ControlDrain:
		return "UNDRAIN '" + c.Target + "'"
	case c.Target == "":
		return "RESUME"
	case c.Kind == ControlDisable:
		return "ENABLE " + quoteIdentifier(c.Target)
	default:
		return "RESUME " + quoteIdentifier(c.Target)
	}
}

func quoteIdentifier(name string) string { return `"` + strings.ReplaceAll(name, `"`, `""`) + `"` }

// Operator runs the commands that affect all proxies of a cluster. Each method returns one Outcome
// per proxy, or an error if the command was refused. An error of type *Refusal keeps its SQLSTATE
// on the console.
type Operator interface {
	// SetControl pauses writes, blocks a statement or drains a follower, depending on kind. If the
	// argument on is false, it lifts that restriction. When it pauses writes, it returns once no
	// write is running; if ctx ends before that, it lifts the pause.
	SetControl(ctx context.Context, kind, target string, on bool) ([]Outcome, error)
	// HoldWritePause pauses writes until ctx ends or another command resumes them. It calls the
	// paused callback once no write is running. It fails if a running proxy does not confirm the
	// pause.
	HoldWritePause(ctx context.Context, paused func([]Outcome)) error
	// SignalClient cancels a client's running statement, or disconnects the client if terminate is
	// true. The ID comes from SHOW CLIENTS. The result has one Outcome, for the proxy that serves
	// the client.
	SignalClient(ctx context.Context, id string, terminate bool) ([]Outcome, error)
}

// Outcome is the result of a command on one proxy.
type Outcome struct {
	Proxy  string `json:"proxy"`
	Result string `json:"result"`
	Detail string `json:"detail"`
}

// The values of Outcome.Result.
const (
	Applied     = "applied"
	NotApplied  = "not applied" // the proxy is running, but refused the command or did not respond
	Unreachable = "unreachable" // the proxy has stopped, or is cut off from the cluster
)

// CheckOutcomes returns an error that names the running proxies that did not apply a command, or
// nil if there are none.
func CheckOutcomes(outcomes []Outcome) error {
	var failures []string
	for _, o := range outcomes {
		if o.Result == NotApplied {
			failures = append(failures, o.Proxy+" ("+o.Detail+")")
		}
	}
	if failures == nil {
		return nil
	}
	return errors.New("not applied on " + strings.Join(failures, ", "))
}
