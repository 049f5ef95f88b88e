package equivalence

import (
	"encoding/binary"
	"fmt"
	"regexp"
	"strings"

	"github.com/lsnproxy/lsnproxy/wire"
)

// firstUserOID is the first OID assigned to user-created objects (FirstNormalObjectId in
// access/transam.h).
const firstUserOID = 16384

// normalizer masks the parts of server messages that can differ between two correct runs. Apart
// from the cases in isAllowedDifference, the comparison ignores only the following:
//
//   - Process IDs and the secret key, in BackendKeyData and NotificationResponse.
//   - OIDs of user-created objects, in RowDescription and ParameterDescription. They are renumbered
//     in the order in which the session sees them.
//   - The number in the name of a temporary schema, and the OID in the name of a TOAST table, in
//     errors and notices.
//   - The schema of a PL/pgSQL function in the context of a message. The backend omits the schema
//     if search_path included it when the backend first called the function (do_compile in
//     pl_comp.c), so the text depends on the backend's earlier clients.
//   - The source location in error 25P02 (failed transaction). A statement that was prepared on
//     another connection fails when the proxy prepares it on this connection, and not when it is
//     bound.
//   - The source location in the fatal error 08P01 (protocol violation), which the proxy must send
//     itself because it reads the client's messages.
//   - The file and line in the error for a changed result type, which the proxy sends itself. Drivers
//     use only the routine.
//   - The source location in errors at login, and the messages before a refused login. It does not
//     matter whether authentication succeeds before or after an invalid parameter is detected.
//   - The order of parameters that are reported together, at login and on PostgreSQL 16 and later.
//   - ParameterStatus for lsnproxy.token, which no server sends.
type normalizer struct {
	login   bool
	numbers map[uint32]int
}

// formatMessage returns a server message as one normalized line, or "" if the message is ignored.
// It can modify body.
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
		body = revalidationPattern.ReplaceAll(body, []byte("$1"))
		if code := string(wire.Field(append([]byte("E0000"), body...), 'C')); v.login || code == "25P02" || code == "08P01" && strings.HasPrefix(string(body), "SFATAL") {
			body = sourceLocationPattern.ReplaceAll(body, nil)
		}
	}
	return fmt.Sprintf("%c %+q", typ, body)
}

var (
	tempNamePattern       = regexp.MustCompile(`pg_(temp|toast)_[0-9]+`)
	functionSchemaPattern = regexp.MustCompile(`PL/pgSQL function (eq|s[0-9])\.`)
	revalidationPattern   = regexp.MustCompile("Fplancache\\.c\x00L[0-9]+\x00(RRevalidateCachedQuery\x00)")
	sourceLocationPattern = regexp.MustCompile("F[a-zA-Z_]+\\.c\x00L[0-9]+\x00R[a-zA-Z_]+\x00")
)

// maskColumnOIDs masks the OIDs of tables and types in a RowDescription.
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
