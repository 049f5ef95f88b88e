package wire

import (
	"encoding/binary"
	"errors"
)

// What a client may send before it has proved who it is, as PostgreSQL bounds it: the length
// word of a SASL message (PG_MAX_SASL_MESSAGE_LENGTH in libpq/auth.c) and of a password or token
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

// AppendAuthenticationCleartext asks for the password as it is.
func AppendAuthenticationCleartext(dst []byte) []byte {
	return appendAuthentication(dst, authCleartext, nil)
}

// AppendAuthenticationMD5 asks for a hash of the password and salt.
func AppendAuthenticationMD5(dst []byte, salt [4]byte) []byte {
	return appendAuthentication(dst, authMD5, salt[:])
}

// AppendAuthenticationSASL offers mechanisms, the better ones first.
func AppendAuthenticationSASL(dst []byte, mechanisms []string) []byte {
	var list []byte
	for _, m := range mechanisms {
		list = append(append(list, m...), 0)
	}
	return appendAuthentication(dst, authSASL, append(list, 0))
}

// AppendAuthenticationSASLContinue carries a challenge.
func AppendAuthenticationSASLContinue(dst, data []byte) []byte {
	return appendAuthentication(dst, authSASLContinue, data)
}

// AppendAuthenticationSASLFinal carries the end of an exchange that went well.
func AppendAuthenticationSASLFinal(dst, data []byte) []byte {
	return appendAuthentication(dst, authSASLFinal, data)
}

func appendAuthentication(dst []byte, kind uint32, data []byte) []byte {
	start := len(dst)
	dst = binary.BigEndian.AppendUint32(beginMessage(dst, Authentication), kind)
	return endMessage(append(dst, data...), start)
}

// errPasswordSize is what PostgreSQL says of it (recv_password_packet in libpq/auth.c).
var errPasswordSize = errors.New("invalid password packet size")

// PasswordText decodes the body of a PasswordMessage.
func PasswordText(body []byte) (string, error) {
	text, rest, ok := CString(body)
	if !ok || len(rest) > 0 {
		return "", errPasswordSize
	}
	return string(text), nil
}

// SASLInitial decodes the body of a SASLInitialResponse. Without a response data is nil, which
// is not the same as an empty one.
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
