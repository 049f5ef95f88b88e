// Package variable parses and formats the proxy's own variables, lsnproxy.*, which change a
// placement.Policy. A client can name them in three places: SET and SHOW (variable.go), startup
// parameters (startup.go), and comments in a statement (hint.go). All functions are pure.
package variable

import (
	"fmt"
	"strconv"
	"strings"

	"github.com/lsnproxy/lsnproxy/internal/placement"
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/wire"
)

// Prefix begins the names of all proxy variables. Elsewhere in this package, names do not include
// it.
const Prefix = "lsnproxy."

// Assignment sets a variable to a value. An empty value stands for DEFAULT or RESET.
type Assignment struct{ Name, Value string }

// Names lists the variables that change a session's read policy. SET, startup parameters and hints
// use the same names.
var Names = []string{"consistency", "staleness", "wait", "fallback", "delivery", "lost_write", "optimistic"}

// Apply returns a copy of the policy p with one variable set. An empty value means DEFAULT, and
// takes the variable's value from the base policy. For an unknown name or an invalid value, it
// returns a *wire.Error worded like PostgreSQL's.
func Apply(p, base placement.Policy, name, value string) (placement.Policy, error) {
	var err error
	hint := ""
	value = strings.TrimSpace(value)
	switch name {
	case "consistency":
		p.Level = base.Level
		if value != "" {
			p.Level, err = placement.ParseLevel(value)
		}
	case "fallback":
		p.Spent, p.NoFollower = base.Spent, base.NoFollower
		if value != "" {
			p.Spent, err = placement.ParseFallback(value)
			p.NoFollower = p.Spent
		}
	case "delivery":
		p.Delivery = base.Delivery
		if value != "" {
			p.Delivery, err = placement.ParseDelivery(value)
		}
	case "optimistic":
		p.Optimistic = base.Optimistic
		if value != "" {
			p.Optimistic, err = parseBool(value)
		}
	case "lost_write":
		p.Lost = base.Lost
		if value != "" {
			p.Lost, err = placement.ParseLostWrite(value)
		}
	case "wait":
		p.Wait, p.Waits, p.ShortWait = base.Wait, base.Waits, base.ShortWait
		if value != "" { // the value applies to every level
			p.Waits, p.ShortWait = [placement.LevelCount]placement.LevelWait{}, false
			p.Wait, err = parseTime(value)
		}
	case "staleness":
		p.MaxAge, p.MaxBytes = base.MaxAge, base.MaxBytes
		if value != "" {
			p.MaxAge, p.MaxBytes, err = parseStaleness(value)
		}
	default:
		hint = "The variables that can be set are lsnproxy." + strings.Join(Names, ", lsnproxy.") + "."
		return p, &wire.Error{Code: sqlstate.CantChangeParameter, Message: fmt.Sprintf("parameter \"lsnproxy.%s\" cannot be changed", name), Hint: hint}
	}
	if err != nil {
		return p, &wire.Error{
			Code: sqlstate.InvalidParameterValue, Message: fmt.Sprintf("invalid value for parameter \"lsnproxy.%s\": \"%s\"", name, value),
			Hint: "The value " + err.Error() + ".",
		}
	}
	return p, nil
}

// FormatValue returns the value of a variable in p, in the form that SET accepts.
func FormatValue(p *placement.Policy, name string) string {
	switch name {
	case "consistency":
		return p.Level.String()
	case "fallback":
		return p.Spent.String()
	case "delivery":
		return p.Delivery.String()
	case "optimistic":
		if p.Optimistic {
			return "on"
		}
		return "off"
	case "lost_write":
		return p.Lost.String()
	case "wait":
		return formatTime(p.FollowerWait())
	default:
		var bounds []string
		if p.MaxAge > 0 {
			bounds = append(bounds, formatTime(p.MaxAge))
		}
		if p.MaxBytes > 0 {
			bounds = append(bounds, strconv.FormatUint(p.MaxBytes, 10)+"B")
		}
		return strings.Join(bounds, ",")
	}
}
