package proxy

import (
	"time"

	"github.com/lsnproxy/lsnproxy/internal/config"
	"github.com/lsnproxy/lsnproxy/topology"
)

const (
	authFilesInterval = time.Second
	// A changed file is used only after it has stayed the same for this long. A partly written file
	// may lack an entry or option that rejects a client.
	authFilesSettleTime = 200 * time.Millisecond
)

// watchAuthFiles polls auth.file, auth.hba_file and auth.ident_file, and applies their changes
// until the proxy closes.
func (p *Proxy) watchAuthFiles() {
	var badUserlist, badHBA config.FileSet // invalid file versions whose error is already logged
	for p.sleep(topology.UntilTick(authFilesInterval)) {
		previous := p.currentConfig()
		if previous.authFiles.UserlistFiles.Changed() && (badUserlist == nil || badUserlist.Changed()) {
			badUserlist = nil
			if u, err := previous.Auth.ReadUserlist(); p.isAuthFileStable(u.UserlistFiles) {
				if err != nil {
					badUserlist = u.UserlistFiles
					p.log.Error("could not reload auth.file; the previous users stay in effect", "error", err)
				} else {
					p.replaceAuthFiles(previous, config.AuthFiles{Userlist: u, HBARules: previous.authFiles.HBARules}, "auth.file")
				}
			}
		}
		previous = p.currentConfig()
		if previous.authFiles.HBAFiles.Changed() && (badHBA == nil || badHBA.Changed()) {
			badHBA = nil
			if rules, problem := previous.ReadHBA(); p.isAuthFileStable(rules.HBAFiles) {
				if problem != nil {
					badHBA = rules.HBAFiles
					p.log.Error("could not reload "+problem.Key+"; the previous rules stay in effect", "error", problem.Message)
				} else {
					p.replaceAuthFiles(previous, config.AuthFiles{Userlist: previous.authFiles.Userlist, HBARules: rules}, "auth.hba_file")
				}
			}
		}
	}
}

func (p *Proxy) isAuthFileStable(files config.FileSet) bool {
	return p.sleep(authFilesSettleTime) && !files.Changed()
}

// sleep waits for d. It returns false early if the proxy begins to close.
func (p *Proxy) sleep(d time.Duration) bool {
	select {
	case <-time.After(d):
		return true
	case <-p.ctx.Done():
		return false
	}
}

// replaceAuthFiles puts the newly read authentication files into effect. It does nothing if a
// reload has replaced the given configuration in the meantime.
func (p *Proxy) replaceAuthFiles(previous *activeConfig, files config.AuthFiles, key string) {
	p.reload.mu.Lock()
	defer p.reload.mu.Unlock()
	if p.reload.closed || p.currentConfig() != previous {
		return
	}
	next := *previous
	next.authFiles = files
	if from := p.reload.source; from != nil && previous.Monitor.PasswordFile == "" {
		// The monitoring role's password may come from auth.file, so load it again. Errors in other
		// files do not affect the password and are ignored.
		if c, _ := config.Load(*from); c.Monitor.User == previous.Monitor.User && c.Monitor.Password != "" {
			next.Monitor.Password = c.Monitor.Password
		}
	}
	p.active.Store(&next)
	if next.Monitor != previous.Monitor {
		p.applyMonitorLogin()
	}
	p.server.Configure(p.sessionOptions())
	p.log.Info("reloaded a changed file", "key", key)
}
