package auth

import (
	"crypto/fips140"
	"crypto/md5"
	"encoding/hex"
	"errors"
	"strings"
)

// isMD5 reports whether text has the form in which PostgreSQL stores an MD5 password hash.
func isMD5(text string) bool {
	return len(text) == len("md5")+2*md5.Size && strings.HasPrefix(text, "md5") &&
		strings.Trim(text[len("md5"):], "0123456789abcdef") == ""
}

// hashMD5 returns "md5" followed by the hex MD5 hash of password and salt. With the role's name as
// salt, the result is what a server stores. With the stored hex digits as password and the server's
// salt, it is the response to AuthenticationMD5Password.
func hashMD5(password, salt string) (string, error) {
	if fips140.Enforced() {
		return "", errors.New("md5 passwords cannot be used in FIPS 140 mode")
	}
	sum := md5.Sum([]byte(password + salt))
	return "md5" + hex.EncodeToString(sum[:]), nil
}
