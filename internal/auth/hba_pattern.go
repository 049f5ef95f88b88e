package auth

import (
	"errors"
	"fmt"
	"regexp"
	"strings"
)

// pattern is a regular expression in pg_hba.conf or pg_ident.conf. PostgreSQL's dialect and Go's
// interpret some syntax differently (\b is a backspace in one and a word boundary in the other), so
// only syntax that means the same in both is accepted.
type pattern struct {
	re        *regexp.Regexp
	nonGreedy bool
}

// compilePattern makes the token a regular expression if it begins with a slash. Quotes do not
// prevent that.
func (t *token) compilePattern() error {
	expr, ok := strings.CutPrefix(t.text, "/")
	if !ok {
		return nil
	}
	translated, nonGreedy, err := translatePattern(expr)
	if err == nil {
		t.pattern = &pattern{nonGreedy: nonGreedy}
		t.pattern.re, err = regexp.Compile(translated)
	}
	if err != nil {
		return fmt.Errorf("the regular expression %q is not supported: %w", expr, err)
	}
	t.pattern.re.Longest() // PostgreSQL prefers the longest match
	return nil
}

// translatePattern returns the expression in Go's dialect, and whether it may have a non-greedy
// quantifier.
func translatePattern(expr string) (translated string, nonGreedy bool, err error) {
	var b strings.Builder
	b.WriteString("(?s)") // a dot matches a newline
	if rest, ok := strings.CutPrefix(expr, "(?i)"); ok {
		b.WriteString("(?i)")
		expr = rest
	}
	inBrackets := false
	for expr != "" {
		size := 1
		switch {
		case expr[0] == '\\':
			if size = 2; len(expr) < 2 || !isPortableEscape(expr[1]) {
				return "", false, fmt.Errorf("the escape %s", expr[:min(2, len(expr))])
			}
			if class, ok := spaceClasses[expr[1]]; ok {
				if !inBrackets {
					class = "[" + class + "]"
				}
				b.WriteString(class)
				expr = expr[size:]
				continue
			}
		case inBrackets && bracketElement.MatchString(expr):
			if size = len(characterClass.FindString(expr)); size == 0 {
				return "", false, errors.New("a collating element, equivalence class or word constraint in brackets")
			}
		case inBrackets:
			inBrackets = expr[0] != ']'
		case expr[0] == '[':
			inBrackets, size = true, len(bracketStart.FindString(expr))
		case strings.HasPrefix(expr, "(?") && !strings.HasPrefix(expr, "(?:"):
			return "", false, errors.New("an embedded option other than a leading (?i), or a lookaround constraint")
		case strings.IndexByte("*+?}", expr[0]) >= 0 && strings.HasPrefix(expr[1:], "?"):
			nonGreedy = true
		case paddedBound.MatchString(expr):
			return "", false, errors.New("a bound with a leading zero")
		}
		b.WriteString(bytesAsRunes(expr[:size]))
		expr = expr[size:]
	}
	return b.String(), nonGreedy, nil
}

var (
	bracketStart   = regexp.MustCompile(`^\[\^?\]?`)
	bracketElement = regexp.MustCompile(`^\[[:.=]`)
	characterClass = regexp.MustCompile(`^\[:[a-z]+:\]`)
	paddedBound    = regexp.MustCompile(`^\{(\d+,)?0\d`) // Go treats a bound with a leading zero as literal text

	spaceClasses = map[byte]string{'s': "[:space:]", 'S': "[:^space:]"} // Go's \s lacks the vertical tab
)

func isPortableEscape(c byte) bool {
	alphanumeric := c >= '0' && c <= '9' || c|0x20 >= 'a' && c|0x20 <= 'z'
	return c < 0x80 && !alphanumeric || strings.IndexByte("AdDsSwWafnrtv", c) >= 0
}

// privateUse is the start of a range of code points that have no case and are in no class.
const privateUse = 0xE000

// bytesAsRunes makes each byte one character. PostgreSQL matches bytes, in the C locale, because
// it does not know an encoding before a database is chosen.
func bytesAsRunes(s string) string {
	runes := make([]rune, len(s))
	for i := range len(s) {
		if runes[i] = rune(s[i]); s[i] >= 0x80 {
			runes[i] += privateUse
		}
	}
	return string(runes)
}

func (p *pattern) matches(name string) bool { return p.re.MatchString(bytesAsRunes(name)) }

// firstGroup returns the text that the first parenthesized group matches in name.
func (p *pattern) firstGroup(name string) (text string, ok bool) {
	subject := bytesAsRunes(name)
	at := p.re.FindStringSubmatchIndex(subject)
	if len(at) < 4 || at[2] < 0 {
		return "", false
	}
	var b []byte
	for _, r := range subject[at[2]:at[3]] {
		b = append(b, byte(r)) // the conversion drops the privateUse offset
	}
	return string(b), true
}
