package wire

import (
	"encoding/binary"
	"errors"
)

// PostgreSQL's limits on the length word of messages from an unauthenticated client: for a SASL
// message (PG_MAX_SASL_MESSAGE_LENGTH in libpq/auth.c), and for a password or token
// (PG_MAX_AUTH_TOKEN_LENGTH in libpq/auth.h).
const (
	MaxSASL     = 1024
	MaxPassword = 65535
)

// Kinds of Authentication messages.
const (
	authCleartext    = 3
	authMD5          = 5
	authSASL         = 10
	authSASLContinue = 11
	authSASLFinal    = 12
)

// AppendAuthenticationCleartext appends a request for the cleartext password.
func AppendAuthenticationCleartext(dst []byte) []byte {
	return appendAuthentication(dst, authCleartext, nil)
}

// AppendAuthenticationMD5 appends a request for an MD5 password hash with the given salt.
func AppendAuthenticationMD5(dst []byte, salt [4]byte) []byte {
	return appendAuthentication(dst, authMD5, salt[:])
}

// AppendAuthenticationSASL appends a request for SASL authentication that lists the mechanisms in
// order of preference.
func AppendAuthenticationSASL(dst []byte, mechanisms []string) []byte {
	var list []byte
	for _, m := range mechanisms {
		list = append(append(list, m...), 0)
	}
	return appendAuthentication(dst, authSASL, append(list, 0))
}

// AppendAuthenticationSASLContinue appends a SASL challenge.
func AppendAuthenticationSASLContinue(dst, data []byte) []byte {
	return appendAuthentication(dst, authSASLContinue, data)
}

// AppendAuthenticationSASLFinal appends the final server message of a successful SASL exchange.
func AppendAuthenticationSASLFinal(dst, data []byte) []byte {
	return appendAuthentication(dst, authSASLFinal, data)
}

func appendAuthentication(dst []byte, kind uint32, data []byte) []byte {
	start := len(dst)
	dst = binary.BigEndian.AppendUint32(beginMessage(dst, Authentication), kind)
	return endMessage(append(dst, data...), start)
}

// errPasswordSize has PostgreSQL's text for a malformed password message (recv_password_packet in
// libpq/auth.c).
var errPasswordSize = errors.New("invalid password packet size")

// PasswordText decodes the body of a PasswordMessage.
func PasswordText(body []byte) (string, error) {
	text, rest, ok := CString(body)
	if !ok || len(rest) > 0 {
		return "", errPasswordSize
	}
	return string(text), nil
}

// SASLInitial decodes the body of a SASLInitialResponse. data is nil if the client sent no initial
// response, which differs from an empty response.
func SASLInitial(body []byte) (mechanism string, data []byte, err error) {
	name, rest, ok := CString(body)
	if !ok {
		return "", nil, errors.New("invalid string in message")
	}
	if len(rest) < 4 {
		return "", nil, errors.New("insufficient data left in message")
	}
	size, data := int64(int32(binary.BigEndian.Uint32(rest))), rest[4:]
	switch {
	case size == -1 && len(data) == 0:
		return string(name), nil, nil
	case size < 0 || size > int64(len(data)):
		return "", nil, errors.New("insufficient data left in message")
	case size < int64(len(data)):
		return "", nil, errors.New("invalid message format")
	}
	return string(name), data, nil
}
