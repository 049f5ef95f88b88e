package config

import (
	"crypto/sha256"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"strings"

	"github.com/lsnproxy/lsnproxy/internal/auth"
)

// AuthFiles is the parsed content of the files that the section auth names. The userlist and the
// rules are read separately, so that an error in one does not delay a change of the other.
type AuthFiles struct {
	Userlist
	HBARules
}

// Userlist is the content of auth.file.
type Userlist struct {
	Secrets       map[string]string
	UserlistFiles FileSet
}

// HBARules is the content of auth.hba_file and auth.ident_file.
type HBARules struct {
	HBA      *auth.HBA
	UserMaps *auth.UserMaps
	HBAFiles FileSet
}

func (c *Config) ReadAuthFiles() (files AuthFiles, err error) {
	files.Userlist, err = c.Auth.ReadUserlist()
	if err != nil {
		return files, Problem{"auth.file", err.Error()}
	}
	rules, problem := c.ReadHBA()
	files.HBARules = rules
	if problem != nil {
		return files, *problem
	}
	return files, nil
}

func (a *Auth) ReadUserlist() (Userlist, error) {
	u := Userlist{UserlistFiles: FileSet{}}
	if a.File == "" {
		return u, nil
	}
	text, err := u.UserlistFiles.ReadFile(a.File)
	if err == nil {
		u.Secrets, err = auth.ParseUserlist(text)
	}
	return u, err
}

func (c *Config) ReadHBA() (HBARules, *Problem) {
	r := HBARules{HBAFiles: FileSet{}}
	if c.Auth.HBAFile == "" {
		return r, nil
	}
	var err error
	r.HBA, err = auth.ParseHBA(c.Auth.HBAFile, r.HBAFiles)
	if err != nil {
		return r, &Problem{"auth.hba_file", err.Error()}
	}
	for _, e := range r.HBA.Entries {
		if (e.Method == auth.Cert || e.ClientCert != "") && c.TLS.ClientCAFile == "" {
			return r, &Problem{"auth.hba_file", e.Position + ": client certificates need tls.client_ca_file"}
		}
		if e.Map != "" && c.Auth.IdentFile == "" {
			return r, &Problem{"auth.hba_file", e.Position + ": the option map needs auth.ident_file"}
		}
	}
	if c.Auth.IdentFile != "" {
		r.UserMaps, err = auth.ParseUserMaps(c.Auth.IdentFile, r.HBAFiles)
		if err != nil {
			return r, &Problem{"auth.ident_file", err.Error()}
		}
	}
	return r, nil
}

// FileSet implements auth.Files. It records a digest of every file and directory that is read, or
// of the error from reading it. Changes are detected by content, because Kubernetes updates a
// mounted secret by replacing a symbolic link.
type FileSet map[fileKey][sha256.Size]byte

type fileKey struct {
	path  string
	isDir bool
}

// ReadFile implements auth.Files.
func (s FileSet) ReadFile(path string) ([]byte, error) {
	data, err := os.ReadFile(path)
	s.record(fileKey{path: path}, data, err)
	return data, err
}

// ReadDir implements auth.Files.
func (s FileSet) ReadDir(path string) (names []string, err error) {
	entries, err := os.ReadDir(path)
	for _, e := range entries {
		if info, err := os.Stat(filepath.Join(path, e.Name())); err != nil || !info.IsDir() {
			names = append(names, e.Name())
		}
	}
	s.record(fileKey{path, true}, []byte(strings.Join(names, "\x00")), err)
	return names, err
}

func (s FileSet) record(key fileKey, data []byte, err error) {
	if err != nil {
		data = fmt.Appendf(nil, "\x00%v", err)
	}
	s[key] = sha256.Sum256(data)
}

// Changed reports whether any file or directory in the set has changed since it was read.
func (s FileSet) Changed() bool {
	now := FileSet{}
	for key := range s {
		if key.isDir {
			_, _ = now.ReadDir(key.path) // an error is recorded, too
		} else {
			_, _ = now.ReadFile(key.path)
		}
	}
	return !maps.Equal(s, now)
}
