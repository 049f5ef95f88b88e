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

// authenticateByCredential has the client prove that it knows the password that k was made of. Where
// nobody can log in the conversation is the same, and so is what it ends with.
func (at *Attempt) authenticateByCredential(cred *credential, method auth.Method) error {
	v, reason := cred.Verifier, "the password is wrong"
	switch {
	case cred.unreadable:
		v, reason = auth.Verifier{}, "the proxy may not read what servers keep of passwords"
	case v.Method() == "":
		reason = "there is no such role, or it has no password"
	case cred.expired:
		v, reason = auth.Verifier{}, "the password has expired"
	case v.Method() == auth.MD5 && method == auth.SCRAM:
		v, reason = auth.Verifier{}, "its password is kept as an md5 hash, and auth asks for scram-sha-256"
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

// finishAuthentication goes on with a client that has proved who it is: only such a one is told that its
// role may not log in.
func (at *Attempt) finishAuthentication(cred *credential, addKeys func(*auth.Secret)) error {
	if !cred.canLogIn {
		return newRefusal(sqlstate.InvalidAuthorization, `role "`+at.key.user+`" is not permitted to log in`, "the role is NOLOGIN")
	}
	return at.confirmWithServer(cred, addKeys)
}

// authenticateSCRAM speaks SCRAM-SHA-256 with the client. Its proof tells keys.
func (at *Attempt) authenticateSCRAM(v auth.Verifier, reason string) (auth.Keys, error) {
	var binding auth.Binding
	if at.tls != nil {
		binding = at.client.Binding
	}
	var exchange *auth.Server
	begin := func() { exchange = auth.NewServer(v, at.tls != nil, binding) }
	if v.Method() == auth.Password {
		at.client.Task.Offload(begin) // it is hashed when it is asked for first
	} else {
		begin()
	}
	body, err := at.requestResponse(wire.AppendAuthenticationSASL(nil, exchange.Mechanisms()), wire.MaxSASL, "SASL")
	if err != nil {
		return auth.Keys{}, err
	}
	mechanism, message, err := wire.SASLInitial(body)
	if err != nil {
		return auth.Keys{}, &wire.Error{Code: sqlstate.ProtocolViolation, Message: err.Error()}
	}
	challenge, err := exchange.First(mechanism, message)
	if err == nil && message == nil {
		if message, err = at.requestResponse(wire.AppendAuthenticationSASLContinue(nil, challenge), wire.MaxSASL, "SASL"); err != nil {
			return auth.Keys{}, err
		}
		challenge, err = exchange.First(mechanism, message)
	}
	if err != nil {
		return auth.Keys{}, toWireError(err)
	}
	if message, err = at.requestResponse(wire.AppendAuthenticationSASLContinue(nil, challenge), wire.MaxSASL, "SASL"); err != nil {
		return auth.Keys{}, err
	}
	final, keys, err := exchange.Final(message)
	if err != nil && !errors.Is(err, auth.ErrInvalidProof) {
		return auth.Keys{}, toWireError(err)
	}
	if err := at.concludePasswordCheck(err == nil, reason); err != nil {
		return auth.Keys{}, err
	}
	if _, err := at.client.Conn.Write(wire.AppendAuthenticationSASLFinal(nil, final)); err != nil {
		return auth.Keys{}, clienterr.ErrDisconnect
	}
	return keys, nil
}

// authenticateMD5 asks for the hash of the password.
func (at *Attempt) authenticateMD5(v auth.Verifier, reason string) error {
	var salt [4]byte
	_, _ = rand.Read(salt[:]) // never fails
	answer, err := at.requestPassword(wire.AppendAuthenticationMD5(nil, salt))
	if err != nil {
		return err
	}
	return at.concludePasswordCheck(v.CheckMD5(at.key.user, answer, salt), reason)
}

// requestPassword asks for a PasswordMessage.
func (at *Attempt) requestPassword(request []byte) (string, error) {
	body, err := at.requestResponse(request, wire.MaxPassword, "password")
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

// requestResponse sends a question and returns the body of the answer, whose length word may be most.
func (at *Attempt) requestResponse(request []byte, maxLen int, kind string) ([]byte, error) {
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

// toWireError turns a refusal of package auth into what the client is told.
func toWireError(err error) error {
	if clientErr, ok := errors.AsType[*auth.Error](err); ok {
		return &wire.Error{Code: clientErr.Code, Message: clientErr.Message, Detail: clientErr.Detail}
	}
	return err
}
