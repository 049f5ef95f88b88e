package main

import (
	"crypto/sha256"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/lsnproxy/lsnproxy/internal/auth"
	"github.com/lsnproxy/lsnproxy/topology"
)

// authFiles is the parsed content of the files that the section auth names. The userlist and the
// rules are read separately, so that an error in one does not delay a change of the other.
type authFiles struct {
	userlist
	hbaRules
}

// userlist is the content of auth.file.
type userlist struct {
	secrets        map[string]string
	userlistSource fileSet
}

// hbaRules is the content of auth.hba_file and auth.ident_file.
type hbaRules struct {
	hba       *auth.HBA
	userMaps  *auth.UserMaps
	hbaSource fileSet
}

func (c *config) readAuthFiles() (files authFiles, err error) {
	if files.userlist, err = c.Auth.readUserlist(); err != nil {
		return files, problem{"auth.file", err.Error()}
	}
	rules, wrong := c.readHBA()
	if files.hbaRules = rules; wrong != nil {
		return files, *wrong
	}
	return files, nil
}

func (a *authConfig) readUserlist() (userlist, error) {
	u := userlist{userlistSource: fileSet{}}
	if a.File == "" {
		return u, nil
	}
	text, err := u.userlistSource.ReadFile(a.File)
	if err == nil {
		u.secrets, err = auth.ParseUserlist(text)
	}
	return u, err
}

func (c *config) readHBA() (hbaRules, *problem) {
	r := hbaRules{hbaSource: fileSet{}}
	if c.Auth.HBAFile == "" {
		return r, nil
	}
	var err error
	if r.hba, err = auth.ParseHBA(c.Auth.HBAFile, r.hbaSource); err != nil {
		return r, &problem{"auth.hba_file", err.Error()}
	}
	for _, e := range r.hba.Entries {
		if (e.Method == auth.Cert || e.ClientCert != "") && c.TLS.ClientCAFile == "" {
			return r, &problem{"auth.hba_file", e.Position + ": client certificates need tls.client_ca_file"}
		}
		if e.Map != "" && c.Auth.IdentFile == "" {
			return r, &problem{"auth.hba_file", e.Position + ": the option map needs auth.ident_file"}
		}
	}
	if c.Auth.IdentFile != "" {
		if r.userMaps, err = auth.ParseUserMaps(c.Auth.IdentFile, r.hbaSource); err != nil {
			return r, &problem{"auth.ident_file", err.Error()}
		}
	}
	return r, nil
}

// fileSet implements auth.Files, and records a digest of every file and directory that is read,
// or of the error. Contents are compared because a mounted Kubernetes secret changes by a link.
type fileSet map[fileKey][sha256.Size]byte

type fileKey struct {
	path  string
	isDir bool
}

// ReadFile implements auth.Files.
func (s fileSet) ReadFile(path string) ([]byte, error) {
	data, err := os.ReadFile(path)
	s.record(fileKey{path: path}, data, err)
	return data, err
}

// ReadDir implements auth.Files.
func (s fileSet) ReadDir(path string) (names []string, err error) {
	entries, err := os.ReadDir(path)
	for _, e := range entries {
		if info, err := os.Stat(filepath.Join(path, e.Name())); err != nil || !info.IsDir() {
			names = append(names, e.Name())
		}
	}
	s.record(fileKey{path, true}, []byte(strings.Join(names, "\x00")), err)
	return names, err
}

func (s fileSet) record(key fileKey, data []byte, err error) {
	if err != nil {
		data = fmt.Appendf(nil, "\x00%v", err)
	}
	s[key] = sha256.Sum256(data)
}

// changed reports whether reading the files now would give something else.
func (s fileSet) changed() bool {
	now := fileSet{}
	for key := range s {
		if key.isDir {
			_, _ = now.ReadDir(key.path) // an error is recorded, too
		} else {
			_, _ = now.ReadFile(key.path)
		}
	}
	return !maps.Equal(s, now)
}

const (
	authFilesInterval = time.Second
	// A changed file is used only if it stays the same for so long. One that is being written in
	// place may lack the entry or option that refuses somebody.
	authFilesSettle = 200 * time.Millisecond
)

// watchAuthFiles applies changes of the files until the proxy closes.
func (p *proxy) watchAuthFiles() {
	var badUserlist, badHBA fileSet // the versions whose error has been logged
	for p.sleep(topology.UntilTick(authFilesInterval)) {
		was := p.present()
		if was.files.userlistSource.changed() && (badUserlist == nil || badUserlist.changed()) {
			badUserlist = nil
			if u, err := was.Auth.readUserlist(); p.isSettled(u.userlistSource) {
				if err != nil {
					badUserlist = u.userlistSource
					p.log.Error("auth.file has changed and cannot be used; the previous users stay in effect", "error", err)
				} else {
					p.replaceAuthFiles(was, authFiles{userlist: u, hbaRules: was.files.hbaRules}, "auth.file")
				}
			}
		}
		was = p.present()
		if was.files.hbaSource.changed() && (badHBA == nil || badHBA.changed()) {
			badHBA = nil
			if rules, wrong := was.readHBA(); p.isSettled(rules.hbaSource) {
				if wrong != nil {
					badHBA = rules.hbaSource
					p.log.Error(wrong.key+" has changed and cannot be used; the previous rules stay in effect", "error", wrong.what)
				} else {
					p.replaceAuthFiles(was, authFiles{userlist: was.files.userlist, hbaRules: rules}, "auth.hba_file")
				}
			}
		}
	}
}

func (p *proxy) isSettled(files fileSet) bool { return p.sleep(authFilesSettle) && !files.changed() }

// sleep reports false if the proxy begins to close first.
func (p *proxy) sleep(d time.Duration) bool {
	select {
	case <-time.After(d):
		return true
	case <-p.ctx.Done():
		return false
	}
}

// replaceAuthFiles puts files into effect, unless a reload has replaced the setup meanwhile.
func (p *proxy) replaceAuthFiles(was *setup, files authFiles, key string) {
	p.origin.mu.Lock()
	defer p.origin.mu.Unlock()
	if p.origin.closed || p.present() != was {
		return
	}
	next := *was
	next.files = files
	if from := p.origin.from; from != nil && was.Monitor.PasswordFile == "" {
		// The monitor's password may come from the userlist. Errors in other files do not concern it.
		if c, _ := load(*from); c.Monitor.User == was.Monitor.User && c.Monitor.Password != "" {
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
