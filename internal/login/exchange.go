package login

import (
	"crypto/rand"
	"errors"
	"fmt"

	"github.com/lsnproxy/lsnproxy/internal/auth"
	"github.com/lsnproxy/lsnproxy/internal/clienterr"
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/wire"
)

// authenticateWithSCRAMOrMD5 verifies by SCRAM or MD5 that the client knows the password whose hash
// is in cred. If no password can be correct, for example because the role does not exist, the
// client sees the same exchange and error as for a wrong password.
func (at *Attempt) authenticateWithSCRAMOrMD5(cred *credential, method auth.Method) error {
	v, reason := cred.Verifier, "the password is wrong"
	switch {
	case cred.unreadable:
		v, reason = auth.Verifier{}, "the proxy may not read password hashes"
	case v.Method() == "":
		reason = "there is no such role, or it has no password"
	case cred.expired:
		v, reason = auth.Verifier{}, "the password has expired"
	case v.Method() == auth.MD5 && method == auth.SCRAM:
		v, reason = auth.Verifier{}, "the password is stored as an MD5 hash, but the method scram-sha-256 is required"
	}
	if v.Method() == auth.MD5 || v.Method() == auth.Password && method == auth.MD5 {
		if err := at.authenticateMD5(v, reason); err != nil {
			return err
		}
		return at.finishAuthentication(cred, func(secret *auth.Secret) { secret.LearnMD5(cred.text) })
	}
	if v.Method() == "" {
		v = auth.MockVerifier(at.auth.saltSeed, at.key.user, cred.iterations)
	}
	keys, err := at.authenticateSCRAM(v, reason)
	if err != nil {
		return err
	}
	return at.finishAuthentication(cred, func(secret *auth.Secret) { secret.LearnKeys(keys) })
}

// finishAuthentication completes the login of a client whose password is correct. If the role may
// not log in, the client is told so only here, after it has proved its password.
func (at *Attempt) finishAuthentication(cred *credential, addKeys func(*auth.Secret)) error {
	if !cred.canLogIn {
		return newLoginRefusedError(sqlstate.InvalidAuthorization, `role "`+at.key.user+`" is not permitted to log in`, "the role is NOLOGIN")
	}
	return at.confirmPasswordHashWithServer(cred, addKeys)
}

// authenticateSCRAM runs a SCRAM-SHA-256 exchange with the client and returns the keys recovered
// from its proof. reason is logged if the proof is wrong.
func (at *Attempt) authenticateSCRAM(v auth.Verifier, reason string) (auth.Keys, error) {
	var binding auth.Binding
	if at.tls != nil {
		binding = at.client.Binding
	}
	var exchange *auth.Server
	begin := func() { exchange = auth.NewServer(v, at.tls != nil, binding) }
	if v.Method() == auth.Password {
		at.client.Task.Offload(begin) // the first use of a plain password hashes it, which is slow
	} else {
		begin()
	}
	body, err := at.sendAuthRequestAndReadResponse(wire.AppendAuthenticationSASL(nil, exchange.Mechanisms()), wire.MaxSASL, "SASL")
	if err != nil {
		return auth.Keys{}, err
	}
	mechanism, message, err := wire.SASLInitial(body)
	if err != nil {
		return auth.Keys{}, &wire.Error{Code: sqlstate.ProtocolViolation, Message: err.Error()}
	}
	challenge, err := exchange.First(mechanism, message)
	if err == nil && message == nil {
		if message, err = at.sendAuthRequestAndReadResponse(wire.AppendAuthenticationSASLContinue(nil, challenge), wire.MaxSASL, "SASL"); err != nil {
			return auth.Keys{}, err
		}
		challenge, err = exchange.First(mechanism, message)
	}
	if err != nil {
		return auth.Keys{}, toWireError(err)
	}
	if message, err = at.sendAuthRequestAndReadResponse(wire.AppendAuthenticationSASLContinue(nil, challenge), wire.MaxSASL, "SASL"); err != nil {
		return auth.Keys{}, err
	}
	final, keys, err := exchange.Final(message)
	if err != nil && !errors.Is(err, auth.ErrInvalidProof) {
		return auth.Keys{}, toWireError(err)
	}
	if err := at.finishPasswordCheck(err == nil, reason); err != nil {
		return auth.Keys{}, err
	}
	if _, err := at.client.Conn.Write(wire.AppendAuthenticationSASLFinal(nil, final)); err != nil {
		return auth.Keys{}, clienterr.ErrDisconnect
	}
	return keys, nil
}

// authenticateMD5 runs an MD5 password exchange with the client. reason is logged if the response
// is wrong.
func (at *Attempt) authenticateMD5(v auth.Verifier, reason string) error {
	var salt [4]byte
	_, _ = rand.Read(salt[:]) // never fails
	answer, err := at.requestPassword(wire.AppendAuthenticationMD5(nil, salt))
	if err != nil {
		return err
	}
	return at.finishPasswordCheck(v.CheckMD5(at.key.user, answer, salt), reason)
}

// requestPassword sends an authentication request and returns the text of the client's
// PasswordMessage, which must not be empty.
func (at *Attempt) requestPassword(request []byte) (string, error) {
	body, err := at.sendAuthRequestAndReadResponse(request, wire.MaxPassword, "password")
	if err != nil {
		return "", err
	}
	text, err := wire.PasswordText(body)
	if err != nil {
		return "", &wire.Error{Code: sqlstate.ProtocolViolation, Message: err.Error()}
	}
	if text == "" {
		return "", &wire.Error{Code: sqlstate.InvalidPassword, Message: "empty password returned by client"}
	}
	return text, nil
}

// sendAuthRequestAndReadResponse sends an authentication request and returns the body of the client's response.
// maxLen bounds the response's length field, and kind names the expected response in errors.
func (at *Attempt) sendAuthRequestAndReadResponse(request []byte, maxLen int, kind string) ([]byte, error) {
	if _, err := at.client.Conn.Write(request); err != nil {
		return nil, clienterr.ErrDisconnect
	}
	for at.client.In.Len() < wire.HeaderLen {
		if err := at.client.Host.ReadMore(); err != nil {
			return nil, err
		}
	}
	if typ := at.client.In.Bytes()[0]; typ != wire.Password {
		return nil, &wire.Error{Code: sqlstate.ProtocolViolation, Message: fmt.Sprintf("expected %s response, got message type %d", kind, typ)}
	}
	_, size, _, err := wire.Header(at.client.In.Bytes())
	if err != nil || size-1 > maxLen {
		return nil, &wire.Error{Code: sqlstate.ProtocolViolation, Message: "invalid message length"}
	}
	at.client.In.Consume(wire.HeaderLen)
	size -= wire.HeaderLen
	body := make([]byte, 0, size)
	for {
		n := min(size-len(body), at.client.In.Len())
		body = append(body, at.client.In.Bytes()[:n]...)
		at.client.In.Consume(n)
		if len(body) == size {
			return body, nil
		}
		if err := at.client.Host.ReadMore(); err != nil {
			return nil, err
		}
	}
}

// toWireError converts an *auth.Error into the error for the client. It returns other errors
// unchanged.
func toWireError(err error) error {
	if clientErr, ok := errors.AsType[*auth.Error](err); ok {
		return &wire.Error{Code: clientErr.Code, Message: clientErr.Message, Detail: clientErr.Detail}
	}
	return err
}
