package variable

import (
	"bytes"
	"cmp"
	"fmt"
	"net/url"
	"strings"

	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/route"
	"github.com/lsnproxy/lsnproxy/wire"
)

// A statement may set proxy variables for itself alone, in comments at its beginning or end:
//
//	/* lsnproxy: consistency=eventual, wait=50ms */ SELECT ...
//	SELECT ... /*lsnproxy_consistency='eventual',traceparent='00-...'*/
//
// The second form is sqlcommenter's: values are quoted and URL-encoded, and the comment may also
// have keys for other tools.

// Hint holds the proxy variables that the comments of a statement set.
type Hint struct {
	Variables []Assignment
	Err       error // set if one of the comments cannot be parsed
}

// ParseHint parses the proxy variables in the comments at the beginning and end of a statement. It
// returns nil if there are none.
func ParseHint(text []byte) *Hint {
	if !bytes.Contains(text, []byte("lsnproxy")) { // fast path for nearly all statements
		return nil
	}
	h := &Hint{}
	for comment := range route.CommentsSeq(text, true) {
		if !hasProxyVariables(comment) {
			continue
		}
		variables, err := parseComment(string(comment))
		h.Variables = append(h.Variables, variables...)
		h.Err = cmp.Or(h.Err, err)
	}
	if h.Variables == nil && h.Err == nil {
		return nil
	}
	return h
}

// hasProxyVariables reports whether a comment contains proxy variables.
func hasProxyVariables(comment []byte) bool {
	return bytes.HasPrefix(bytes.TrimSpace(comment), []byte("lsnproxy:")) || bytes.Contains(comment, []byte("lsnproxy_"))
}

// parseComment returns the variable assignments in a comment.
func parseComment(comment string) ([]Assignment, error) {
	list, plain := strings.CutPrefix(strings.TrimSpace(comment), "lsnproxy:")
	var all []Assignment
	for part := range strings.SplitSeq(list, ",") {
		name, value, ok := strings.Cut(part, "=")
		name, value = strings.TrimSpace(name), strings.TrimSpace(value)
		switch {
		case plain && !ok && len(all) > 0 && name != "": // the previous value contains a comma
			all[len(all)-1].Value += "," + name
		case plain && !ok:
			return nil, newInvalidHintError(comment)
		case plain:
			all = append(all, Assignment{strings.ToLower(name), strings.Trim(value, "'")})
		case strings.HasPrefix(name, "lsnproxy_"):
			decoded, err := url.PathUnescape(strings.Trim(value, "'"))
			if err != nil || !ok {
				return nil, newInvalidHintError(comment)
			}
			all = append(all, Assignment{strings.TrimPrefix(name, "lsnproxy_"), decoded})
		}
	}
	return all, nil
}

func newInvalidHintError(comment string) error {
	return &wire.Error{
		Code: sqlstate.InvalidParameterValue, Message: fmt.Sprintf("invalid hint \"%s\"", strings.TrimSpace(comment)),
		Hint: "Use the form /* lsnproxy: consistency=eventual, wait=50ms */.",
	}
}
