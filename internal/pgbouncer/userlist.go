package pgbouncer

import (
	"fmt"
	"strings"
)

// CheckUserlist returns an error if PgBouncer does not read an auth_file to its end. PgBouncer
// stops at the first line that is neither an entry nor a comment that starts with a semicolon,
// and runs without the users after it. A more tolerant reader would admit those users.
func CheckUserlist(text []byte) error {
	lines := strings.Split(string(text), "\n")
	stoppedAt := 0
	for i, line := range lines {
		line = strings.Trim(line, blanks)
		switch {
		case strings.Contains(line, "\r"):
			return fmt.Errorf("line %d contains a carriage return, which does not end a line for PgBouncer: save the file with LF line endings", i+1)
		case line == "" || line[0] == ';':
		case line[0] == '#':
			if stoppedAt == 0 {
				stoppedAt = i + 1
			}
		case line[0] != '"' || strings.ContainsRune(line, 0):
			return fmt.Errorf(`PgBouncer stops reading at line %d: want "user" "password", in a UTF-8 file without a byte order mark`, i+1)
		case stoppedAt > 0:
			return fmt.Errorf("PgBouncer stops reading at line %d and ignores the users after it, because # does not start a comment: "+
				"change it to ; or delete those users", stoppedAt)
		}
	}
	return nil
}
