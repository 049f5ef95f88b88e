package login

// The methods in this file exist for tests in other packages, which need a running proxy.

// AssumeIdentServer makes the Authenticator assume that an ident server runs on its host. It must
// be called before the first login.
func (a *Authenticator) AssumeIdentServer() { a.cache.identServerRuns = func() bool { return true } }

// InjectRoleLookupPanic is a test hook that makes role lookups panic when they cache an account, until the
// returned function is called.
func (a *Authenticator) InjectRoleLookupPanic() (repair func()) {
	set := func(entries map[accountKey]*Account) {
		a.cache.mu.Lock()
		defer a.cache.mu.Unlock()
		a.cache.mu.accounts.entries = entries
	}
	set(nil)
	return func() { set(make(map[accountKey]*Account)) }
}
