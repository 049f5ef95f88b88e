package auth

import (
	"slices"
	"unicode/utf8"

	"github.com/xdg-go/stringprep"
	"golang.org/x/text/unicode/norm"
)

// prohibitedTables hold the characters that SASLprep prohibits, and the code points that Unicode
// 3.2 does not assign.
var prohibitedTables = []stringprep.Set{
	stringprep.TableA1, stringprep.TableC1_2, stringprep.TableC2_1, stringprep.TableC2_2, stringprep.TableC3,
	stringprep.TableC4, stringprep.TableC5, stringprep.TableC6, stringprep.TableC7, stringprep.TableC8, stringprep.TableC9,
}

// saslprep normalizes a password for SCRAM. As in PostgreSQL, a password that SASLprep rejects or
// that is not valid UTF-8 is used unchanged, because it may be in any encoding.
func saslprep(password string) string {
	if isASCII(password) || !utf8.ValidString(password) {
		return password
	}
	var mapped []rune
	for _, c := range password {
		_, dropped := stringprep.TableB1.Map(c)
		switch {
		case stringprep.TableC1_2.Contains(c):
			mapped = append(mapped, ' ')
		case !dropped:
			mapped = append(mapped, c)
		}
	}
	if !passesSASLprepChecks(mapped) {
		return password
	}
	return norm.NFKC.String(string(mapped))
}

// passesSASLprepChecks reports whether text passes SASLprep's checks for prohibited characters and
// bidirectional text. The RFC and package stringprep check after normalization. PostgreSQL checks
// before it, and its stored verifiers depend on that order.
func passesSASLprepChecks(text []rune) bool {
	isProhibited := func(c rune) bool {
		return slices.ContainsFunc(prohibitedTables, func(table stringprep.Set) bool { return table.Contains(c) })
	}
	if len(text) == 0 || slices.ContainsFunc(text, isProhibited) {
		return false
	}
	rightToLeft, leftToRight := stringprep.TableD1.Contains, stringprep.TableD2.Contains
	if !slices.ContainsFunc(text, rightToLeft) {
		return true
	}
	return !slices.ContainsFunc(text, leftToRight) && rightToLeft(text[0]) && rightToLeft(text[len(text)-1])
}

func isASCII(text string) bool {
	for i := range len(text) {
		if text[i] >= utf8.RuneSelf {
			return false
		}
	}
	return true
}
