package auth_test

import (
	"context"
	"crypto/tls"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/lsnproxy/lsnproxy/internal/auth"
	"github.com/lsnproxy/lsnproxy/pgcluster"
	"github.com/lsnproxy/lsnproxy/pgcluster/pgtest"
)

// postgres is a real server that requires a password of every role except its superuser.
type postgres struct {
	node    *pgcluster.Node
	conn    *pgconn.PgConn
	binding auth.Binding // channel binding data of the server's certificate; nil: logins do not use TLS
}

func (p postgres) run(t *testing.T, sql string) [][][]byte {
	t.Helper()
	results, err := p.conn.Exec(pgtest.Soon(t), sql).ReadAll()
	pgtest.Must(t, err)
	return results[len(results)-1].Rows
}

// storedVerifier returns the role's password hash from pg_authid.
func (p postgres) storedVerifier(t *testing.T, role string) string {
	t.Helper()
	return string(p.run(t, "SELECT rolpassword FROM pg_authid WHERE rolname = '"+role+"'")[0][0])
}

// TestPostgreSQL tests both sides of authentication against a real server.
func TestPostgreSQL(t *testing.T) {
	node := pgtest.Start(t, pgcluster.Options{TLS: true}).Leader()
	conn, err := pgconn.Connect(pgtest.Soon(t), node.URL("postgres"))
	pgtest.Must(t, err)
	defer func() { _ = conn.Close(context.Background()) }()
	pgtest.Must(t, node.WriteFile("pg_hba.conf", []byte(`
host all postgres 127.0.0.1/32 trust
host all hashed 127.0.0.1/32 md5
host all all 127.0.0.1/32 scram-sha-256
`)))
	pgtest.Must(t, node.Reload(pgtest.Soon(t)))
	p := postgres{node: node, conn: conn}
	t.Run("passwords", p.testPasswords)
	t.Run("logins", p.testLogins)
	t.Run("md5", p.testMD5)
	t.Run("refusals", p.testRefusals)
	p.binding = auth.NewBinding(conn.Conn().(*tls.Conn).ConnectionState().PeerCertificates[0])
	t.Run("logins with TLS", p.testLogins)
	t.Run("refusals with TLS", p.testRefusals)
	t.Run("another's certificate", p.testWrongCertificate)
}

// testPasswords checks that random Unicode passwords match the verifiers that the server computes
// for them.
func (p postgres) testPasswords(t *testing.T) {
	const seed, count = 20261218, 60
	random := rand.New(rand.NewPCG(seed, 0))
	letters := []rune("aZ1' \u00a0\u00adüⅨ\ufb01\u0627\u0628\u0661\u0301\u200b\u3000\ufeff漢\U0001f600\U0001d400\ue000\u0007\u0221\u2126\u0340\ud7a3")
	passwords := make([]string, count)
	var sql strings.Builder
	for i := range passwords {
		text := make([]rune, 1+random.IntN(5))
		for j := range text {
			text[j] = letters[random.IntN(len(letters))]
		}
		passwords[i] = string(text)
		fmt.Fprintf(&sql, "CREATE ROLE r%d PASSWORD '%s';", i, strings.ReplaceAll(passwords[i], "'", "''"))
	}
	p.run(t, sql.String()+"SELECT 1")
	for i, password := range passwords {
		v, err := auth.ParseVerifier(p.storedVerifier(t, fmt.Sprintf("r%d", i)))
		if err != nil || !v.CheckPassword("", password) {
			t.Errorf("%+q does not match the server's verifier: %v", password, err)
		}
	}
}

// testLogins tests SCRAM pass-through: a client authenticates to this package, and the keys
// recovered from its proof log in to the server.
func (p postgres) testLogins(t *testing.T) {
	p.run(t, `
DROP ROLE IF EXISTS ordinary, foreigner, hasty;
CREATE ROLE ordinary LOGIN PASSWORD 'pencil';
CREATE ROLE foreigner LOGIN PASSWORD 'Ⅸ ü 😀';
CREATE ROLE hasty LOGIN PASSWORD '`+oneIteration+`'`)
	for role, password := range map[string]string{"ordinary": "pencil", "foreigner": "Ⅸ ü 😀", "hasty": "pencil"} {
		byPassword := auth.NewSecret(role)
		byPassword.LearnPassword(password)
		for range 2 { // the second login uses the keys that the first one cached
			pgtest.Must(t, p.login(t, role, byPassword))
		}

		v, err := auth.ParseVerifier(p.storedVerifier(t, role))
		pgtest.Must(t, err)
		keys, serverErr, clientErr := scramServer{verifier: v}.logInWithPgconn(t, password, "sslmode=disable")
		pgtest.Must(t, errors.Join(serverErr, clientErr))
		byKeys := auth.NewSecret(role)
		byKeys.LearnKeys(keys)
		if err := p.login(t, role, byKeys); err != nil {
			t.Errorf("%s, by the keys of a client: %v", role, err)
		}

		wrong := auth.NewSecret(role)
		wrong.LearnPassword(password + "!")
		var refusal *serverError
		if err := p.login(t, role, wrong); !errors.As(err, &refusal) || refusal.Code != "28P01" {
			t.Errorf("%s, with a wrong password: %v", role, err)
		}

		// Setting the same password again changes the salt, so the old keys no longer work.
		p.run(t, fmt.Sprintf("ALTER ROLE %s PASSWORD '%s'", role, password))
		if err := p.login(t, role, byKeys); !errors.Is(err, auth.ErrNoKeys) {
			t.Errorf("%s, with the old keys: %v", role, err)
		}
		pgtest.Must(t, p.login(t, role, byPassword))
	}
}

// testWrongCertificate simulates a man in the middle by binding a login to another certificate.
func (p postgres) testWrongCertificate(t *testing.T) {
	secret := auth.NewSecret("ordinary")
	secret.LearnPassword("pencil")
	pgtest.Must(t, p.login(t, "ordinary", secret))
	between := auth.Binding(strings.Repeat("x", len(p.binding)))
	var refusal *serverError
	if err := p.loginWithBinding(t, "ordinary", secret, between); !errors.As(err, &refusal) || refusal.Message != "SCRAM channel binding check failed" {
		t.Errorf("a login that is bound to another certificate: %v", err)
	}
}

// oneIteration is the SCRAM verifier of "pencil" with an iteration count of 1, as some hosted
// services store it.
const oneIteration = "SCRAM-SHA-256$1:c2FsdA==$" +
	"Otk5kdnAo/6UDUcm0KaO+uESed84FVLF7Qg4N9v1MRA=:Uc4DDcQRN5WJ44eNiyKPEO+MJvVo84Ucr4WI9nixz60="

func (p postgres) testMD5(t *testing.T) {
	p.run(t, `SET password_encryption = 'md5'; CREATE ROLE hashed LOGIN PASSWORD 'pencil'; RESET password_encryption`)
	stored := p.storedVerifier(t, "hashed")
	v, err := auth.ParseVerifier(stored)
	pgtest.Must(t, err)
	if v.Method() != auth.MD5 || !v.CheckPassword("hashed", "pencil") || v.CheckPassword("other", "pencil") {
		t.Errorf("wrong method or password check for %s", stored)
	}
	byHash, byPassword := auth.NewSecret("hashed"), auth.NewSecret("hashed")
	byHash.LearnMD5(stored)
	byPassword.LearnPassword("pencil")
	pgtest.Must(t, p.login(t, "hashed", byHash))
	pgtest.Must(t, p.login(t, "hashed", byPassword))
	byPassword.LearnPassword("crayon")
	if err := p.login(t, "hashed", byPassword); err == nil {
		t.Error("a wrong password is accepted")
	}
}

// serverError holds the fields of an ErrorResponse that the tests compare.
type serverError struct{ Code, Message, Detail string }

func (r *serverError) Error() string { return r.Message + ": " + r.Detail }

// login logs in to the server as role with secret.
func (p postgres) login(t *testing.T, role string, secret *auth.Secret) error {
	t.Helper()
	return p.loginWithBinding(t, role, secret, p.binding)
}

func (p postgres) loginWithBinding(t *testing.T, role string, secret *auth.Secret, binding auth.Binding) error {
	t.Helper()
	var client *auth.Client
	return p.runLogin(t, role, func(message pgproto3.BackendMessage) (answer pgproto3.FrontendMessage, err error) {
		switch m := message.(type) {
		case *pgproto3.AuthenticationMD5Password:
			response, err := secret.MD5(m.Salt)
			return &pgproto3.PasswordMessage{Password: response}, err
		case *pgproto3.AuthenticationSASL:
			if client, err = secret.SCRAM(m.AuthMechanisms, binding != nil, binding); err != nil {
				return nil, err
			}
			mechanism, first := client.First()
			return &pgproto3.SASLInitialResponse{AuthMechanism: mechanism, Data: first}, nil
		case *pgproto3.AuthenticationSASLContinue:
			response, err := client.Next(m.Data)
			return &pgproto3.SASLResponse{Data: response}, err
		case *pgproto3.AuthenticationSASLFinal:
			return nil, client.Verify(m.Data)
		}
		return nil, fmt.Errorf("%T in a login", message)
	})
}

// runLogin runs a login up to AuthenticationOk or an error. It calls answer for each authentication
// request.
func (p postgres) runLogin(t *testing.T, role string, answer func(pgproto3.BackendMessage) (pgproto3.FrontendMessage, error)) error {
	t.Helper()
	conn, err := new(net.Dialer).DialContext(pgtest.Soon(t), "tcp", p.node.Addr())
	pgtest.Must(t, err)
	defer func() { _ = conn.Close() }()
	if p.binding != nil {
		conn = startTLS(t, conn)
	}
	server := pgproto3.NewFrontend(conn, conn)
	server.Send(&pgproto3.StartupMessage{
		ProtocolVersion: pgproto3.ProtocolVersionNumber,
		Parameters:      map[string]string{"user": role, "database": "postgres"},
	})
	for {
		pgtest.Must(t, server.Flush())
		message, err := server.Receive()
		pgtest.Must(t, err)
		switch m := message.(type) {
		case *pgproto3.AuthenticationOk:
			return nil
		case *pgproto3.ErrorResponse:
			return &serverError{m.Code, m.Message, m.Detail}
		}
		next, err := answer(message)
		if err != nil {
			return err
		}
		if next != nil {
			server.Send(next)
		}
	}
}

// startTLS sends an SSLRequest and returns the TLS connection.
func startTLS(t *testing.T, conn net.Conn) net.Conn {
	t.Helper()
	request, err := (&pgproto3.SSLRequest{}).Encode(nil)
	pgtest.Must(t, err)
	_, err = conn.Write(request)
	pgtest.Must(t, err)
	answer := make([]byte, 1)
	if _, err := io.ReadFull(conn, answer); err != nil || answer[0] != 'S' {
		t.Fatalf("%q, %v", answer, err)
	}
	return tls.Client(conn, &tls.Config{InsecureSkipVerify: true})
}

// testRefusals sends the same malformed messages to PostgreSQL and to auth.Server, and expects
// identical errors. NONCE stands for the server's nonce and BINDING for the correct channel binding
// attribute. The proof is always wrong.
func (p postgres) testRefusals(t *testing.T) {
	const (
		proof = ",p=AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA="
		bound = "p=tls-server-end-point,,"
	)
	binding := base64.StdEncoding.EncodeToString(append([]byte(bound), p.binding...))
	v, err := auth.ParseVerifier("pencil")
	pgtest.Must(t, err)
	for _, c := range []struct{ mechanism, first, final string }{
		{"", "n,,n=,r=x", ""},
		{"SCRAM-SHA-256-PLUS", "p=tls-server-end-point,,n=,r=x", ""},
		{"SCRAM-SHA-256", "", ""},
		{"SCRAM-SHA-256", "n,,n=,r=x\x00", ""},
		{"SCRAM-SHA-256", "x,,n=,r=x", ""},
		{"SCRAM-SHA-256", "\xfc,,n=,r=x", ""},
		{"SCRAM-SHA-256", "n", ""},
		{"SCRAM-SHA-256", "n;,n=,r=x", ""},
		{"SCRAM-SHA-256", "p=tls-server-end-point,,n=,r=x", ""},
		{"SCRAM-SHA-256", "n,a=admin,n=,r=x", ""},
		{"SCRAM-SHA-256", "n,b=admin,n=,r=x", ""},
		{"SCRAM-SHA-256", "n,,m=new,n=,r=x", ""},
		{"SCRAM-SHA-256", "n,,r=x", ""},
		{"SCRAM-SHA-256", "n,,n=", ""},
		{"SCRAM-SHA-256", "n,,n:,r=x", ""},
		{"SCRAM-SHA-256", "n,,n=,r=\x01", ""},
		{"SCRAM-SHA-256", "n,,n=,r=x,1=2", ""},
		{"SCRAM-SHA-256", "n,,n=,r=x,y", ""},

		{"SCRAM-SHA-256", "n,,n=,r=x", ""},
		{"SCRAM-SHA-256", "n,,n=,r=x", "c=eSws,r=NONCE" + proof},
		{"SCRAM-SHA-256", "y,,n=,r=x", "c=biws,r=NONCE" + proof},
		{"SCRAM-SHA-256", "n,,n=,r=x", "r=NONCE" + proof},
		{"SCRAM-SHA-256", "n,,n=,r=x", "c=biws" + proof},
		{"SCRAM-SHA-256", "n,,n=,r=x", "c=biws,r=NONCE"},
		{"SCRAM-SHA-256", "n,,n=,r=x", "c=biws,r=x" + proof},
		{"SCRAM-SHA-256", "n,,n=,r=x", "c=biws,r=NONCE,p=AAAA"},
		{"SCRAM-SHA-256", "n,,n=,r=x", "c=biws,r=NONCE,p=!"},
		{"SCRAM-SHA-256", "n,,n=,r=x", "c=biws,r=NONCE" + proof + ",x=y"},
		{"SCRAM-SHA-256", "n,,n=,r=x", "c=biws,r=x,p=AAAA"}, // two faults; the first is reported
		{"SCRAM-SHA-256", "n,,n=someone else,r=x,e=xt", "c=biws,r=NONCE,e=xt" + proof},
		{"SCRAM-SHA-256", "y,,n=,r=x", "c=eSws,r=NONCE" + proof},

		{"SCRAM-SHA-256-PLUS", "n,,n=,r=x", ""},
		{"SCRAM-SHA-256-PLUS", "y,,n=,r=x", ""},
		{"SCRAM-SHA-256-PLUS", "p=tls-unique,,n=,r=x", ""},
		{"SCRAM-SHA-256-PLUS", "p=,,n=,r=x", ""},
		{"SCRAM-SHA-256-PLUS", "p,,n=,r=x", ""},
		{"SCRAM-SHA-256-PLUS", bound + "n=,r=x", "c=BINDING,r=NONCE" + proof},
		{"SCRAM-SHA-256-PLUS", bound + "n=,r=x", "c=BINDING,r=x" + proof},
		{"SCRAM-SHA-256-PLUS", bound + "n=,r=x", "c=,r=NONCE" + proof},
		{"SCRAM-SHA-256-PLUS", bound + "n=,r=x", "c=biws,r=NONCE" + proof},
		{"SCRAM-SHA-256-PLUS", bound + "n=,r=x", "c=AABINDING,r=NONCE" + proof},
		{"SCRAM-SHA-256-PLUS", bound + "n=,r=x", "c=biws,r=x" + proof}, // two faults; the first is reported
	} {
		final := func(challenge []byte) []byte {
			nonce, _, _ := strings.Cut(strings.TrimPrefix(string(challenge), "r="), ",")
			return []byte(strings.NewReplacer("NONCE", nonce, "BINDING", binding).Replace(c.final))
		}
		theirs := p.runLogin(t, "ordinary", func(message pgproto3.BackendMessage) (pgproto3.FrontendMessage, error) {
			switch m := message.(type) {
			case *pgproto3.AuthenticationSASL:
				return &pgproto3.SASLInitialResponse{AuthMechanism: c.mechanism, Data: []byte(c.first)}, nil
			case *pgproto3.AuthenticationSASLContinue:
				return &pgproto3.SASLResponse{Data: final(m.Data)}, nil
			}
			return nil, fmt.Errorf("%T for a malformed message", message)
		})

		server := auth.NewServer(v, p.binding != nil, p.binding)
		challenge, err := server.First(c.mechanism, []byte(c.first))
		if err == nil {
			_, _, err = server.Final(final(challenge))
		}
		var ours *serverError
		if told := new(auth.Error); errors.As(err, &told) {
			ours = &serverError{told.Code, told.Message, told.Detail}
		} else if errors.Is(err, auth.ErrInvalidProof) {
			ours = &serverError{"28P01", `password authentication failed for user "ordinary"`, ""}
		}
		if diff := cmp.Diff(theirs, error(ours)); diff != "" {
			t.Errorf("%+q: errors differ (-PostgreSQL +auth):\n%s", c, diff)
		}
	}
}
