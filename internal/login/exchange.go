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

// proveBySecret has the client prove that it knows the password that k was made of. Where
// nobody can log in the conversation is the same, and so is what it ends with.
func (c *Attempt) proveBySecret(k *credential, method auth.Method) error {
	v, why := k.Verifier, "the password is wrong"
	switch {
	case k.unreadable:
		v, why = auth.Verifier{}, "the proxy may not read what servers keep of passwords"
	case v.Method() == "":
		why = "there is no such role, or it has no password"
	case k.expired:
		v, why = auth.Verifier{}, "the password has expired"
	case v.Method() == auth.MD5 && method == auth.SCRAM:
		v, why = auth.Verifier{}, "its password is kept as an md5 hash, and auth asks for scram-sha-256"
	}
	if v.Method() == auth.MD5 || v.Method() == auth.Password && method == auth.MD5 {
		if err := c.proveByMD5(v, why); err != nil {
			return err
		}
		return c.accept(k, func(x *auth.Secret) { x.LearnMD5(k.text) })
	}
	if v.Method() == "" {
		v = auth.MadeUp(c.auth.made, c.key.user, k.rounds)
	}
	keys, err := c.proveBySCRAM(v, why)
	if err != nil {
		return err
	}
	return c.accept(k, func(x *auth.Secret) { x.LearnKeys(keys) })
}

// accept goes on with a client that has proved who it is: only such a one is told that its
// role may not log in.
func (c *Attempt) accept(k *credential, learn func(*auth.Secret)) error {
	if !k.may {
		return refuse(sqlstate.InvalidAuthorization, `role "`+c.key.user+`" is not permitted to log in`, "the role is NOLOGIN")
	}
	return c.confirm(k, learn)
}

// proveBySCRAM speaks SCRAM-SHA-256 with the client. Its proof tells keys.
func (c *Attempt) proveBySCRAM(v auth.Verifier, why string) (auth.Keys, error) {
	var binding auth.Binding
	if c.tls != nil {
		binding = c.client.Binding
	}
	var x *auth.Server
	begin := func() { x = auth.NewServer(v, c.tls != nil, binding) }
	if v.Method() == auth.Password {
		c.client.Task.Offload(begin) // it is hashed when it is asked for first
	} else {
		begin()
	}
	body, err := c.demand(wire.AppendAuthenticationSASL(nil, x.Mechanisms()), wire.MaxSASL, "SASL")
	if err != nil {
		return auth.Keys{}, err
	}
	mechanism, message, err := wire.SASLInitial(body)
	if err != nil {
		return auth.Keys{}, &wire.Error{Code: sqlstate.ProtocolViolation, Message: err.Error()}
	}
	challenge, err := x.First(mechanism, message)
	if err == nil && message == nil {
		if message, err = c.demand(wire.AppendAuthenticationSASLContinue(nil, challenge), wire.MaxSASL, "SASL"); err != nil {
			return auth.Keys{}, err
		}
		challenge, err = x.First(mechanism, message)
	}
	if err != nil {
		return auth.Keys{}, tellExchange(err)
	}
	if message, err = c.demand(wire.AppendAuthenticationSASLContinue(nil, challenge), wire.MaxSASL, "SASL"); err != nil {
		return auth.Keys{}, err
	}
	final, keys, err := x.Final(message)
	if err != nil && !errors.Is(err, auth.ErrProof) {
		return auth.Keys{}, tellExchange(err)
	}
	if err := c.verdict(err == nil, why); err != nil {
		return auth.Keys{}, err
	}
	if _, err := c.client.Conn.Write(wire.AppendAuthenticationSASLFinal(nil, final)); err != nil {
		return auth.Keys{}, clienterr.ErrDisconnect
	}
	return keys, nil
}

// proveByMD5 asks for the hash of the password.
func (c *Attempt) proveByMD5(v auth.Verifier, why string) error {
	var salt [4]byte
	_, _ = rand.Read(salt[:]) // never fails
	answer, err := c.password(wire.AppendAuthenticationMD5(nil, salt))
	if err != nil {
		return err
	}
	return c.verdict(v.CheckMD5(c.key.user, answer, salt), why)
}

// password asks for a PasswordMessage.
func (c *Attempt) password(question []byte) (string, error) {
	body, err := c.demand(question, wire.MaxPassword, "password")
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

// demand sends a question and returns the body of the answer, whose length word may be most.
func (c *Attempt) demand(question []byte, most int, kind string) ([]byte, error) {
	if _, err := c.client.Conn.Write(question); err != nil {
		return nil, clienterr.ErrDisconnect
	}
	for c.client.In.Len() < wire.HeaderLen {
		if err := c.client.Host.ReadMore(); err != nil {
			return nil, err
		}
	}
	if typ := c.client.In.Bytes()[0]; typ != wire.Password {
		return nil, &wire.Error{Code: sqlstate.ProtocolViolation, Message: fmt.Sprintf("expected %s response, got message type %d", kind, typ)}
	}
	_, size, _, err := wire.Header(c.client.In.Bytes())
	if err != nil || size-1 > most {
		return nil, &wire.Error{Code: sqlstate.ProtocolViolation, Message: "invalid message length"}
	}
	c.client.In.Consume(wire.HeaderLen)
	size -= wire.HeaderLen
	body := make([]byte, 0, size)
	for {
		n := min(size-len(body), c.client.In.Len())
		body = append(body, c.client.In.Bytes()[:n]...)
		c.client.In.Consume(n)
		if len(body) == size {
			return body, nil
		}
		if err := c.client.Host.ReadMore(); err != nil {
			return nil, err
		}
	}
}

// tellExchange turns a refusal of package auth into what the client is told.
func tellExchange(err error) error {
	if told, ok := errors.AsType[*auth.Error](err); ok {
		return &wire.Error{Code: told.Code, Message: told.Message, Detail: told.Detail}
	}
	return err
}
