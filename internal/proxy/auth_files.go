package proxy

import (
	"time"

	"github.com/lsnproxy/lsnproxy/internal/config"
	"github.com/lsnproxy/lsnproxy/topology"
)

const (
	authFilesInterval = time.Second
	// A changed file is used only if it stays the same for so long. One that is being written in
	// place may lack the entry or option that refuses somebody.
	authFilesSettle = 200 * time.Millisecond
)

// watchAuthFiles applies changes of the files until the proxy closes.
func (p *Proxy) watchAuthFiles() {
	var badUserlist, badHBA config.FileSet // the versions whose error has been logged
	for p.sleep(topology.UntilTick(authFilesInterval)) {
		was := p.present()
		if was.files.UserlistFiles.Changed() && (badUserlist == nil || badUserlist.Changed()) {
			badUserlist = nil
			if u, err := was.Auth.ReadUserlist(); p.isSettled(u.UserlistFiles) {
				if err != nil {
					badUserlist = u.UserlistFiles
					p.log.Error("auth.file has changed and cannot be used; the previous users stay in effect", "error", err)
				} else {
					p.replaceAuthFiles(was, config.AuthFiles{Userlist: u, HBARules: was.files.HBARules}, "auth.file")
				}
			}
		}
		was = p.present()
		if was.files.HBAFiles.Changed() && (badHBA == nil || badHBA.Changed()) {
			badHBA = nil
			if rules, wrong := was.ReadHBA(); p.isSettled(rules.HBAFiles) {
				if wrong != nil {
					badHBA = rules.HBAFiles
					p.log.Error(wrong.Key+" has changed and cannot be used; the previous rules stay in effect", "error", wrong.Message)
				} else {
					p.replaceAuthFiles(was, config.AuthFiles{Userlist: was.files.Userlist, HBARules: rules}, "auth.hba_file")
				}
			}
		}
	}
}

func (p *Proxy) isSettled(files config.FileSet) bool {
	return p.sleep(authFilesSettle) && !files.Changed()
}

// sleep reports false if the proxy begins to close first.
func (p *Proxy) sleep(d time.Duration) bool {
	select {
	case <-time.After(d):
		return true
	case <-p.ctx.Done():
		return false
	}
}

// replaceAuthFiles puts files into effect, unless a reload has replaced the setup meanwhile.
func (p *Proxy) replaceAuthFiles(was *setup, files config.AuthFiles, key string) {
	p.origin.mu.Lock()
	defer p.origin.mu.Unlock()
	if p.origin.closed || p.present() != was {
		return
	}
	next := *was
	next.files = files
	if from := p.origin.from; from != nil && was.Monitor.PasswordFile == "" {
		// The monitor's password may come from the userlist. Errors in other files do not concern it.
		if c, _ := config.Load(*from); c.Monitor.User == was.Monitor.User && c.Monitor.Password != "" {
			next.Monitor.Password = c.Monitor.Password
		}
	}
	p.setup.Store(&next)
	if next.Monitor != was.Monitor {
		p.applyMonitorLogin()
	}
	p.server.Configure(p.sessionOptions())
	p.log.Info("a changed file was read again", "key", key)
}
