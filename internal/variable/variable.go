// Package variable reads and writes the proxy's own variables, lsnproxy.*, in the three places where
// a client can name them: SET and SHOW, startup parameters, and comments of statements. What they
// change is a placement.Policy.
package variable

import (
	"fmt"
	"strconv"
	"strings"

	"github.com/lsnproxy/lsnproxy/internal/placement"
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/wire"
)

// Prefix begins the names of all variables. Elsewhere in this package names are without it.
const Prefix = "lsnproxy."

// Assignment gives a variable a value; the empty one is for DEFAULT and RESET.
type Assignment struct{ Name, Value string }

// Names are the proxy's variables that change what a session's reads may
// miss. SET, startup parameters and hints name them alike.
var Names = []string{"consistency", "staleness", "wait", "fallback", "delivery", "lost_write", "optimistic"}

// With returns p with one variable set; base is what the value "" (DEFAULT)
// goes back to. The error is what PostgreSQL says of a parameter that cannot have
// this value.
func With(p, base placement.Policy, name, value string) (placement.Policy, error) {
	var err error
	hint := ""
	value = strings.TrimSpace(value)
	switch name {
	case "consistency":
		if p.Level = base.Level; value != "" {
			p.Level, err = placement.ParseLevel(value)
		}
	case "fallback":
		if p.Spent, p.NoFollower = base.Spent, base.NoFollower; value != "" {
			p.Spent, err = placement.ParseFallback(value)
			p.NoFollower = p.Spent
		}
	case "delivery":
		if p.Delivery = base.Delivery; value != "" {
			p.Delivery, err = placement.ParseDelivery(value)
		}
	case "optimistic":
		if p.Optimistic = base.Optimistic; value != "" {
			p.Optimistic, err = parseBool(value)
		}
	case "lost_write":
		if p.Lost = base.Lost; value != "" {
			p.Lost, err = placement.ParseLostWrite(value)
		}
	case "wait":
		if p.Wait, p.Waits, p.ShortWait = base.Wait, base.Waits, base.ShortWait; value != "" { // at every level
			p.Waits, p.ShortWait = [placement.LevelCount]placement.LevelWait{}, false
			p.Wait, err = parseTime(value)
		}
	case "staleness":
		if p.MaxAge, p.MaxBytes = base.MaxAge, base.MaxBytes; value != "" {
			p.MaxAge, p.MaxBytes, err = parseStaleness(value)
		}
	default:
		hint = "The variables that can be set are lsnproxy." + strings.Join(Names, ", lsnproxy.") + "."
		return p, &wire.Error{Code: sqlstate.CantChangeParameter, Message: fmt.Sprintf("parameter \"lsnproxy.%s\" cannot be changed", name), Hint: hint}
	}
	if err != nil {
		return p, &wire.Error{
			Code: sqlstate.InvalidParameterValue, Message: fmt.Sprintf("invalid value for parameter \"lsnproxy.%s\": \"%s\"", name, value),
			Hint: "It " + err.Error() + ".",
		}
	}
	return p, nil
}

// Text returns what With would take for a variable's value.
func Text(p *placement.Policy, name string) string {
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
