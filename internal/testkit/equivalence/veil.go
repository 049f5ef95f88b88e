package equivalence

import (
	"encoding/binary"
	"fmt"
	"regexp"
	"strings"

	"github.com/lsnproxy/lsnproxy/wire"
)

// firstUserOID is the first OID given to what users make (FirstNormalObjectId in
// access/transam.h).
const firstUserOID = 16384

// normalizer hides from the comparison what differs between two runs on one and the
// same server. There is nothing else that is left out:
//
//   - process ids and the secret key: in BackendKeyData and NotificationResponse;
//   - OIDs of what users have made, in RowDescription and ParameterDescription:
//     they are numbered in the order in which a session sees them;
//   - the number in the name of a session's temporary schema, and the OID in that of a
//     TOAST table, in messages;
//   - the schema of a function in PL/pgSQL in the context of messages: it is left out if
//     search_path had it when the server's process first called the function, whatever
//     it is now (do_compile in pl_comp.c), so that it tells what the process has been
//     through, no matter for whom;
//   - in the error of a failed transaction, 25P02, which function of the server's
//     source refused: a statement that was prepared on another connection is
//     refused when it is prepared on this one, not when it is bound;
//   - the same in what ends a session that breaks the protocol, 08P01: whoever
//     reads the client's messages has to say it;
//   - the same at login, and what comes before a refusal: whether a server says that
//     the password is right before or after it finds that a parameter is wrong;
//   - the order of parameters that are reported together, at login and from PostgreSQL 16 on;
//   - ParameterStatus of lsnproxy.token, which no server sends.
type normalizer struct {
	login   bool
	numbers map[uint32]int
}

// formatMessage tells a message in a line.
func (v *normalizer) formatMessage(typ byte, body []byte) string {
	switch typ {
	case wire.BackendKeyData:
		body = nil
	case wire.NotificationResponse:
		if len(body) >= 4 {
			clear(body[:4])
		}
	case wire.ParameterStatus:
		if strings.HasPrefix(string(body), "lsnproxy.token\x00") {
			return ""
		}
	case wire.RowDescription:
		v.maskColumnOIDs(body)
	case wire.ParameterDescription:
		for i := 2; i+4 <= len(body); i += 4 {
			v.maskOID(body[i:])
		}
	case wire.ErrorResponse, wire.NoticeResponse:
		body = functionSchemaPattern.ReplaceAll(body, []byte("PL/pgSQL function "))
		body = tempNamePattern.ReplaceAll(body, []byte("pg_${1}_N"))
		if code := string(wire.Field(append([]byte("E0000"), body...), 'C')); v.login || code == "25P02" || code == "08P01" && strings.HasPrefix(string(body), "SFATAL") {
			body = sourceLocationPattern.ReplaceAll(body, nil)
		}
	}
	return fmt.Sprintf("%c %+q", typ, body)
}

var (
	tempNamePattern       = regexp.MustCompile(`pg_(temp|toast)_[0-9]+`)
	functionSchemaPattern = regexp.MustCompile(`PL/pgSQL function (eq|s[0-9])\.`)
	sourceLocationPattern = regexp.MustCompile("F[a-zA-Z_]+\\.c\x00L[0-9]+\x00R[a-zA-Z_]+\x00")
)

// maskColumnOIDs hides the OIDs of tables and types in a RowDescription.
func (v *normalizer) maskColumnOIDs(body []byte) {
	for rest := body[min(2, len(body)):]; len(rest) > 0; {
		_, after, ok := wire.CString(rest)
		if !ok || len(after) < 18 {
			return
		}
		v.maskOID(after)
		v.maskOID(after[6:])
		rest = after[18:]
	}
}

func (v *normalizer) maskOID(oid []byte) {
	n := binary.BigEndian.Uint32(oid)
	if n < firstUserOID {
		return
	}
	if v.numbers == nil {
		v.numbers = make(map[uint32]int)
	}
	number, ok := v.numbers[n]
	if !ok {
		number = len(v.numbers)
		v.numbers[n] = number
	}
	binary.BigEndian.PutUint32(oid, uint32(firstUserOID+number))
}
