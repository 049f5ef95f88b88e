package auth

import (
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
)

// Client is the client side of a SCRAM exchange with a server. The login counts only once Verify
// has succeeded: until then the server has not shown that it knows the role's verifier.
type Client struct {
	redacted
	secret    *Secret
	mechanism string
	header    string // the gs2-header of RFC 5802
	binding   Binding

	nonce       string
	keys        Keys
	authMessage string // the AuthMessage of RFC 5802, which both sides sign
	derived     bool   // keys were derived from the password, and are cached once the server accepts them
}

// SCRAM begins a SCRAM exchange with a server that offers the given mechanisms. b is the channel
// binding data of the server's certificate. It returns ErrNoKeys if s is empty.
func (s *Secret) SCRAM(mechanisms []string, tls bool, b Binding) (*Client, error) {
	plain, plus := slices.Contains(mechanisms, mechanismPlain), slices.Contains(mechanisms, mechanismPlus)
	c := &Client{secret: s, mechanism: mechanismPlain, header: "n,,", nonce: encodeBase64(randomBytes(nonceLength))}
	switch {
	case plus && !tls:
		return nil, errors.New("server offered SCRAM-SHA-256-PLUS authentication over a non-SSL connection")
	case plus && b != nil:
		c.mechanism, c.header, c.binding = mechanismPlus, "p="+bindingType+",,", b
	case !plain:
		return nil, errors.New("none of the server's SASL authentication mechanisms are supported")
	case tls && b != nil:
		c.header = "y,," // announces support for channel binding, so that the server can detect a downgrade
	}
	if !s.Known() {
		return nil, ErrNoKeys
	}
	return c, nil
}

// First returns the chosen mechanism and the client-first-message.
func (c *Client) First() (mechanism string, message []byte) {
	return c.mechanism, []byte(c.header + c.firstMessageBare())
}

// firstMessageBare returns the client-first-message without its header. The user name is empty, as
// in libpq, because the startup packet has it.
func (c *Client) firstMessageBare() string { return "n=,r=" + c.nonce }

// Next returns the client-final-message for the server's challenge. After ErrNoKeys no proof has
// been sent, so the server logs no failed login if the caller closes the connection. If only the
// password is known, Next derives the keys, which takes time in proportion to the server's
// iteration count.
func (c *Client) Next(challenge []byte) ([]byte, error) {
	nonce, salt, iterations, err := parseChallenge(string(challenge))
	if err != nil {
		return nil, fmt.Errorf("invalid SCRAM challenge: %w", err)
	}
	if len(nonce) <= len(c.nonce) || !strings.HasPrefix(nonce, c.nonce) {
		return nil, errors.New("invalid SCRAM challenge: nonce mismatch")
	}
	if c.keys, c.derived, err = c.secret.keysFor(salt, iterations); err != nil {
		return nil, err
	}
	unsigned := "c=" + encodeBase64(append([]byte(c.header), c.binding...)) + ",r=" + nonce
	c.authMessage = c.firstMessageBare() + "," + string(challenge) + "," + unsigned
	return []byte(unsigned + ",p=" + encodeBase64(xorSignature(c.keys.Client, sha256Sum(c.keys.Client), c.authMessage))), nil
}

func parseChallenge(text string) (nonce string, salt []byte, iterations int, err error) {
	m := messageReader{rest: text}
	nonce = m.readAttribute('r')
	encoded, count := m.readAttribute('s'), m.readAttribute('i')
	if m.err != nil {
		return "", nil, 0, m.err
	}
	salt, err = decodeBase64(encoded)
	if err == nil {
		iterations, err = strconv.Atoi(count)
	}
	if err == nil && !isValidNonce(nonce) {
		err = errors.New("non-printable characters in the nonce")
	}
	return nonce, salt, iterations, err
}

// Verify checks the server's signature (AuthenticationSASLFinal). Success shows that the server
// knows the role's verifier and, with channel binding, that there is no man in the middle.
func (c *Client) Verify(final []byte) error {
	m := messageReader{rest: string(final)}
	if m.peek() == 'e' {
		return fmt.Errorf("error received from server in SCRAM exchange: %s", sanitizeText(m.readAttribute('e')))
	}
	signature, err := decodeBase64(m.readAttribute('v'))
	switch {
	case m.err != nil:
		return fmt.Errorf("invalid SCRAM signature: %w", m.err)
	case err != nil || c.authMessage == "" || !constantTimeEqual(signature, hmacSHA256(c.keys.Server, c.authMessage)):
		return errors.New("incorrect server signature")
	}
	if c.derived {
		c.secret.LearnKeys(c.keys)
	}
	return nil
}
