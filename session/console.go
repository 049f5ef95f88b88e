package session

import (
	"github.com/lsnproxy/lsnproxy/backend"
	"github.com/lsnproxy/lsnproxy/internal/checkout"
	"github.com/lsnproxy/lsnproxy/internal/console"
	"github.com/lsnproxy/lsnproxy/internal/greeting"
	"github.com/lsnproxy/lsnproxy/internal/sqlstate"
	"github.com/lsnproxy/lsnproxy/wire"
)

// serveConsole serves an admin console client until it disconnects. It always returns an error,
// which ends the session. Unlike an ordinary session, a console session keeps its task while idle,
// which is affordable because console clients are few.
func (s *session) serveConsole(startup wire.Startup) error {
	c := s.srv.options().Console
	if !c.Admits(startup.User) {
		return &wire.Error{
			Code: sqlstate.InvalidAuthorization, Message: `user "` + startup.User + `" may not use the console`,
			Hint: "Add the user to console.users in the proxy's configuration.",
		}
	}
	s.dedicatedTask = true // shutdown must wake this task to end it
	s.source.Spec = &checkout.Spec{Login: backend.Login{Database: startup.Database, User: startup.User}}
	if err := s.srv.registerSession(s, Policy{}, startup.Version >= wire.Version32); err != nil {
		return err
	}
	s.logConnect()
	if _, err := s.client.Write(s.appendLoginResponse(nil, greeting.New(c.StartupParams()).ForClient(nil))); err != nil {
		return errSessionEnded
	}
	client := console.Client{
		Conn: &s.front, Console: c, User: startup.User, Context: s.srv.ctx, Background: &s.srv.background,
		Ending: func() error {
			if s.srv.closing.Load() {
				return errProxyShuttingDown
			} else if s.terminated {
				return errTerminated
			}
			return nil
		},
	}
	return client.Serve()
}

// Console configures the admin console, a virtual database whose commands the proxy itself executes.
type Console = console.Console

// Table is the result of one console command.
type Table = console.Table
