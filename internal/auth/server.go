package auth

import (
	"fmt"
	"strings"

	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
)

const (
	mechanismPlain = "SCRAM-SHA-256"
	mechanismPlus  = "SCRAM-SHA-256-PLUS" // with channel binding

	bindingType = "tls-server-end-point"

	nonceLength = 18
)

// Server is the server side of one SCRAM exchange. It fails with ErrInvalidProof for a wrong proof,
// and otherwise with an *Error that is the same as PostgreSQL's.
type Server struct {
	redacted
	verifier    scramVerifier
	satisfiable bool
	binding     Binding // nil: SCRAM-SHA-256-PLUS is not offered

	header        string // the client's gs2-header, which states its use of channel binding
	usesBinding   bool   // the client chose SCRAM-SHA-256-PLUS
	nonce         string // the client's nonce followed by the server's
	firstMessages string // the first two messages, which begin the signed AuthMessage
}

// NewServer begins a SCRAM exchange for a role with the verifier v. For a role that has no verifier
// or may not log in, pass a MockVerifier.
func NewServer(v Verifier, tls bool, b Binding) *Server {
	s := &Server{}
	s.verifier, s.satisfiable = v.scramVerifier()
	if tls {
		s.binding = b
	}
	return s
}

// Mechanisms returns the SASL mechanisms to offer to the client, the preferred one first.
func (s *Server) Mechanisms() []string {
	if s.binding == nil {
		return []string{mechanismPlain}
	}
	return []string{mechanismPlus, mechanismPlain}
}

// First takes the client's mechanism and client-first-message, and returns the challenge. If
// message is nil (length -1 in SASLInitialResponse), the challenge is empty, and the caller calls
// First again with the client's next message.
func (s *Server) First(mechanism string, message []byte) (answer []byte, err error) {
	switch {
	case mechanism == mechanismPlus && s.binding != nil:
		s.usesBinding = true
	case mechanism != mechanismPlain:
		return nil, &Error{Code: sqlstate.ProtocolViolation, Message: "client selected an invalid SASL authentication mechanism"}
	}
	if message == nil {
		return []byte{}, nil
	}
	m := newMessageReader(message)
	s.readHeader(&m)
	bare := m.rest
	nonce := readNonce(&m)
	if m.err != nil {
		return nil, m.err
	}
	s.header = string(message[:len(message)-len(bare)])
	s.nonce = nonce + encodeBase64(randomBytes(nonceLength))
	challenge := fmt.Sprintf("r=%s,s=%s,i=%d", s.nonce, encodeBase64(s.verifier.salt), s.verifier.iterations)
	s.firstMessages = bare + "," + challenge
	return []byte(challenge), nil
}

// readHeader reads the gs2-header: the channel binding flag and the authorization identity.
func (s *Server) readHeader(m *messageReader) {
	switch flag := m.peek(); {
	case m.err != nil:
		return
	case flag == 'p':
		s.readBinding(m)
	case flag != 'n' && flag != 'y':
		m.fail(malformedError("Unexpected channel-binding flag \"%s\".", quoteByte(flag)))
	case s.usesBinding:
		m.fail(malformedError("The client selected SCRAM-SHA-256-PLUS, but the SCRAM message does not include channel binding data."))
	case flag == 'y' && s.binding != nil:
		// A man in the middle has removed SCRAM-SHA-256-PLUS from the offered mechanisms.
		m.fail(&Error{
			sqlstate.InvalidAuthorization, "SCRAM channel binding negotiation error",
			"The client supports SCRAM channel binding but thinks the server does not.  However, this server does support channel binding.",
		})
	default:
		m.rest = m.rest[1:]
		m.readComma("Comma expected, but found character \"%s\".")
	}
	if m.peek() == 'a' {
		m.fail(&Error{Code: sqlstate.FeatureNotSupported, Message: "client uses authorization identity, but it is not supported"})
	}
	m.readComma("Unexpected attribute \"%s\" in client-first-message.")
}

func (s *Server) readBinding(m *messageReader) {
	if !s.usesBinding {
		m.fail(malformedError("The client selected SCRAM-SHA-256 without channel binding, but the SCRAM message includes channel binding data."))
		return
	}
	if name := m.readAttribute('p'); m.err == nil && name != bindingType {
		m.fail(&Error{Code: sqlstate.ProtocolViolation, Message: fmt.Sprintf("unsupported SCRAM channel-binding type %q", sanitizeText(name))})
	}
}

// readNonce reads the rest of the client-first-message and returns the nonce. It ignores the user
// name, because the startup packet determines the role. It also ignores optional extensions, and
// fails on a mandatory one.
func readNonce(m *messageReader) string {
	if m.peek() == 'm' {
		m.fail(&Error{Code: sqlstate.FeatureNotSupported, Message: "client requires an unsupported SCRAM extension"})
	}
	m.readAttribute('n')
	nonce := m.readAttribute('r')
	if !isValidNonce(nonce) {
		m.fail(&Error{Code: sqlstate.ProtocolViolation, Message: "non-printable characters in SCRAM nonce"})
	}
	for m.rest != "" {
		m.readAnyAttribute()
	}
	return nonce
}

// Final verifies the client-final-message. If the proof is correct, it returns the server's
// signature for the client, and the keys that log in to servers with the same verifier.
func (s *Server) Final(message []byte) (answer []byte, keys Keys, err error) {
	m := newMessageReader(message)
	binding := m.readAttribute('c')
	if m.err == nil {
		s.checkBinding(&m, binding)
	}
	nonce := m.readAttribute('r')
	unsigned, clientProof := readProof(&m, string(message))
	if m.err == nil && (nonce != s.nonce || s.nonce == "") {
		m.fail(&Error{sqlstate.ProtocolViolation, "invalid SCRAM response", "Nonce does not match."})
	}
	if m.err != nil {
		return nil, Keys{}, m.err
	}

	signed := s.firstMessages + "," + unsigned
	client := xorSignature(clientProof, s.verifier.storedKey, signed)
	if correct := constantTimeEqual(sha256Sum(client), s.verifier.storedKey); !correct || !s.satisfiable {
		return nil, Keys{}, ErrInvalidProof
	}
	keys = Keys{Salt: s.verifier.salt, Iterations: s.verifier.iterations, Client: client, Server: s.verifier.serverKey}
	return []byte("v=" + encodeBase64(hmacSHA256(keys.Server, signed))), keys, nil
}

// checkBinding checks that the signed channel binding attribute matches the client's gs2-header and
// the certificate that the server presented.
func (s *Server) checkBinding(m *messageReader, got string) {
	switch {
	case s.usesBinding && got != encodeBase64(append([]byte(s.header), s.binding...)):
		m.fail(&Error{Code: sqlstate.InvalidAuthorization, Message: "SCRAM channel binding check failed"})
	case !s.usesBinding && got != encodeBase64([]byte(s.header)):
		m.fail(&Error{Code: sqlstate.ProtocolViolation, Message: "unexpected SCRAM channel-binding attribute in client-final-message"})
	}
}

// readProof reads the remaining attributes of the client-final-message. The proof must be the last
// one. It returns the message without the proof, and the decoded proof.
func readProof(m *messageReader, whole string) (unsigned string, proof []byte) {
	var name byte
	var value string
	for name != 'p' && m.err == nil {
		unsigned = strings.TrimSuffix(whole[:len(whole)-len(m.rest)], ",")
		name, value = m.readAnyAttribute()
	}
	if m.err != nil {
		return "", nil
	}
	proof, err := decodeBase64(value)
	if err != nil || len(proof) != keyLength {
		m.fail(malformedError("Malformed proof in client-final-message."))
	} else if m.rest != "" {
		m.fail(malformedError("Garbage found at the end of client-final-message."))
	}
	return unsigned, proof
}
