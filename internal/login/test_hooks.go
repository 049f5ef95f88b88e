package login

// The methods in this file exist for tests in other packages, which need a running proxy.

// AssumeIdentServer makes the Authenticator assume that an ident server runs on its host. It must
// be called before the first login.
func (g *Authenticator) AssumeIdentServer() { g.accounts.identRuns = func() bool { return true } }

// BreakLookups makes the lookup task panic when it stores an account, until repair is called.
func (g *Authenticator) BreakLookups() (repair func()) {
	set := func(known map[accountKey]*Account) {
		g.accounts.mu.Lock()
		defer g.accounts.mu.Unlock()
		g.accounts.mu.known.entries = known
	}
	set(nil)
	return func() { set(make(map[accountKey]*Account)) }
}
