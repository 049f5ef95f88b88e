package auth

import (
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
)

// Client is a login at a server by SCRAM. Only a login that Verify has accepted is one:
// until then whoever answers has not shown that he knows the role.
type Client struct {
	redacted
	secret    *Secret
	mechanism string
	header    string // gs2-header
	binding   Binding

	nonce       string
	keys        Keys
	authMessage string // all messages, as both sides sign them
	derived     bool   // the keys are new: remembered once a server has accepted them
}

// SCRAM begins a login at a server that offers these mechanisms. b is the binding to the
// certificate that the server has shown.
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
		c.header = "y,," // we could, so the server can tell whether its offer was changed on the way
	}
	if !s.Known() {
		return nil, ErrNoKeys
	}
	return c, nil
}

// First is what to answer the list of mechanisms with.
func (c *Client) First() (mechanism string, message []byte) {
	return c.mechanism, []byte(c.header + c.firstMessageBare())
}

// firstMessageBare leaves the name empty, as libpq does: the startup packet has it.
func (c *Client) firstMessageBare() string { return "n=,r=" + c.nonce }

// Next answers the server's challenge. With ErrNoKeys no proof leaves, and the server
// has no failed login to log if the connection is closed now. If only the password is
// known this takes as long as the server's iterations do.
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

// Verify checks the server's answer to the proof (AuthenticationSASLFinal): it knows the
// role's verifier, and with channel binding nobody stands between.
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
