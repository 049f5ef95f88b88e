package variable

import (
	"slices"
	"strings"

	"github.com/lsnproxy/lsnproxy/internal/placement"
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

// Policies holds a session's read policies. Each is shared and immutable.
type Policies struct {
	Current *placement.Policy // of the current batch
	Session *placement.Policy // Base with the session's SET commands applied
	Base    *placement.Policy // the configured policy, overridden by Startup
	Startup []Assignment      // from the client's startup packet
}

// ApplyStartup sets the session's policy from the lsnproxy.* startup parameters. It
// returns the token assignments, which can be imported only after the client is admitted.
func (s *Policies) ApplyStartup(params []wire.Param) (tokens []Assignment, err error) {
	var others []Assignment
	for _, p := range params {
		switch v := (Assignment{Name: p.Name, Value: p.Value}); {
		case p.Name == "token":
			tokens = append(tokens, v)
		case slices.Contains(Names, p.Name):
			others = append(others, v)
		default:
			return nil, &wire.Error{
				Code: sqlstate.UndefinedObject, Message: "unrecognized configuration parameter \"lsnproxy." + p.Name + "\"",
				Hint: "The startup parameters of the proxy are lsnproxy.token, lsnproxy." + strings.Join(Names, ", lsnproxy.") + ".",
			}
		}
	}
	s.Startup = others
	err = s.Set(others, nil)
	s.Session, s.Base = s.Current, s.Current
	return tokens, err
}

// Reconfigure replaces the configured policy. The startup variables and those among the session's settings stay in effect.
func (s *Policies) Reconfigure(configured *placement.Policy, settings map[string]string) {
	var set []Assignment
	for _, name := range Names {
		if value, ok := settings[Prefix+name]; ok {
			set = append(set, Assignment{Name: name, Value: value})
		}
	}
	s.Base = overridePolicy(configured, s.Startup, s.Base)
	s.Session = overridePolicy(s.Base, set, s.Session)
}

// overridePolicy returns the base policy with the session's overrides applied. If the result needs
// a staleness limit and the base policy no longer has one, the limit of the previous policy is
// kept.
func overridePolicy(base *placement.Policy, overrides []Assignment, previous *placement.Policy) *placement.Policy {
	p := *base
	for _, override := range overrides {
		p, _ = Apply(p, *base, override.Name, override.Value) // the value was validated when it was set
	}
	if p.Unbounded() {
		p.MaxAge, p.MaxBytes = previous.MaxAge, previous.MaxBytes
	}
	if p == *base {
		return base
	}
	return &p
}

// SetForSession applies the value that a server has for a variable to the session's policy.
func (s *Policies) SetForSession(name, value string) error {
	p, err := Apply(*s.Session, *s.Base, name, value)
	if err != nil {
		return err
	}
	s.Session = &p
	if p == *s.Base {
		s.Session = s.Base
	}
	return nil
}

// Set applies assignments of lsnproxy.* settings to the current batch's read policy. An
// assigned token stays in effect even if the transaction rolls back, because requiring a later WAL
// position is always safe.
func (s *Policies) Set(all []Assignment, importToken func(string) error) error {
	p := *s.Current
	for _, v := range all {
		if v.Name == "token" {
			continue
		}
		var err error
		if p, err = Apply(p, *s.Base, v.Name, v.Value); err != nil {
			return err
		}
	}
	if p != *s.Current {
		if p.Unbounded() {
			return errNoStalenessBound
		}
		changed := p // allocate only if the policy has changed
		s.Current = &changed
	}
	for _, v := range all {
		if v.Name != "token" {
			continue
		}
		if err := importToken(v.Value); err != nil {
			return err
		}
	}
	return nil
}

// errNoStalenessBound rejects the consistency level "bounded" when no staleness limit is set.
var errNoStalenessBound = &wire.Error{
	Code: sqlstate.InvalidParameterValue, Message: "lsnproxy.consistency cannot be \"bounded\" without a staleness limit",
	Hint: "Set lsnproxy.staleness first, to a time such as 500ms or a size such as 16MB.",
}

// ApplyHints sets Current to a policy that is strict enough for every statement in the batch. A
// statement without a hint requires the current policy.
func (s *Policies) ApplyHints(hints []*Hint, hasUnhinted bool, importToken func(string) error) error {
	original := s.Current
	var all *placement.Policy
	if hasUnhinted {
		all = original
	}
	for _, h := range hints {
		if h.Err != nil {
			return h.Err
		}
		s.Current = original
		if err := s.Set(h.Variables, importToken); err != nil {
			return err
		}
		if all != nil && all != s.Current {
			both := all.Join(s.Current)
			s.Current = &both
		}
		all = s.Current
	}
	return nil
}

// SetBy returns the assignments to lsnproxy.* settings in the classified statement.
func SetBy(class *route.Class) (all []Assignment) {
	for set := range strings.SplitSeq(class.Owns[1:], "\x00") {
		name, value, _ := strings.Cut(set, "=")
		all = append(all, Assignment{Name: name, Value: value})
	}
	return all
}

// Showable lists the proxy variables that SHOW accepts.
var Showable = append([]string{"token", "node", "pinned", "route"}, Names...)

// ShownBy returns the proxy variable that a statement of this class shows, or "".
func ShownBy(class *route.Class) string {
	if class.Kind != route.Own || !slices.Contains(Showable, class.Name) {
		return ""
	}
	return class.Name
}
