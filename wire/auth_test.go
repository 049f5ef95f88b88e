package wire_test

import (
	"bytes"
	"encoding/binary"
	"testing"

	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/lsnproxy/lsnproxy/wire"
)

// TestAuthentication checks that pgproto3 decodes each authentication request correctly.
func TestAuthentication(t *testing.T) {
	var sent []byte
	sent = wire.AppendAuthenticationCleartext(sent)
	sent = wire.AppendAuthenticationMD5(sent, [4]byte{1, 2, 3, 4})
	sent = wire.AppendAuthenticationSASL(sent, []string{"SCRAM-SHA-256-PLUS", "SCRAM-SHA-256"})
	sent = wire.AppendAuthenticationSASLContinue(sent, []byte("challenge"))
	sent = wire.AppendAuthenticationSASLFinal(sent, []byte("signature"))
	f := pgproto3.NewFrontend(bytes.NewReader(sent), nil)
	next := func() pgproto3.BackendMessage {
		t.Helper()
		msg, err := f.Receive()
		if err != nil {
			t.Fatal(err)
		}
		return msg
	}
	if m, ok := next().(*pgproto3.AuthenticationCleartextPassword); !ok {
		t.Errorf("%T", m)
	}
	if m, ok := next().(*pgproto3.AuthenticationMD5Password); !ok || m.Salt != [4]byte{1, 2, 3, 4} {
		t.Errorf("%T %v", m, m)
	}
	if m, ok := next().(*pgproto3.AuthenticationSASL); !ok || len(m.AuthMechanisms) != 2 || m.AuthMechanisms[1] != "SCRAM-SHA-256" {
		t.Errorf("%T %v", m, m)
	}
	if m, ok := next().(*pgproto3.AuthenticationSASLContinue); !ok || string(m.Data) != "challenge" {
		t.Errorf("%T %v", m, m)
	}
	if m, ok := next().(*pgproto3.AuthenticationSASLFinal); !ok || string(m.Data) != "signature" {
		t.Errorf("%T %v", m, m)
	}
}

func TestPasswordText(t *testing.T) {
	for body, want := range map[string]string{"secret\x00": "secret", "\x00": ""} {
		if got, err := wire.PasswordText([]byte(body)); err != nil || got != want {
			t.Errorf("%q: %q, %v", body, got, err)
		}
	}
	for _, body := range []string{"", "secret", "sec\x00ret", "secret\x00\x00"} {
		if got, err := wire.PasswordText([]byte(body)); err == nil {
			t.Errorf("%q: %q", body, got)
		}
	}
}

// FuzzPassword decodes PasswordMessage and SASLInitialResponse bodies. Any accepted input must
// encode back to the same bytes.
func FuzzPassword(f *testing.F) {
	for _, body := range []string{
		"secret\x00", "sec\x00ret",
		"SCRAM-SHA-256\x00\x00\x00\x00\x08n,,n=,r=", "SCRAM-SHA-256\x00\xff\xff\xff\xff", "X\x00\x00\x00\x00\x00", "X\x00\x80\x00\x00\x00", "X", "",
	} {
		f.Add([]byte(body))
	}
	f.Fuzz(func(t *testing.T, body []byte) {
		if text, err := wire.PasswordText(body); err == nil && text+"\x00" != string(body) {
			t.Errorf("%q was taken for the password %q", body, text)
		}
		mechanism, data, err := wire.SASLInitial(body)
		if err != nil {
			return
		}
		again := append([]byte(mechanism), 0)
		if data == nil {
			again = append(again, 0xff, 0xff, 0xff, 0xff)
		} else {
			again = append(binary.BigEndian.AppendUint32(again, uint32(len(data))), data...)
		}
		if !bytes.Equal(again, body) {
			t.Errorf("%q was taken for %q, %q", body, mechanism, data)
		}
	})
}
