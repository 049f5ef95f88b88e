package auth

import (
	"errors"
	"fmt"
	"strings"
)

// UserMaps is a parsed pg_ident.conf. It is immutable. A nil *UserMaps has no maps.
type UserMaps struct{ entries []mapEntry }

type mapEntry struct {
	mapName          string
	systemUser, role token
}

// ParseUserMaps reads a file in the syntax of pg_ident.conf.
func ParseUserMaps(path string, files Files) (*UserMaps, error) {
	records, err := (&tokenizer{files: files}).readFile(path, 0)
	if err != nil {
		return nil, err
	}
	m := &UserMaps{entries: make([]mapEntry, len(records))}
	for i, r := range records {
		if err := m.entries[i].parse(r.fields); err != nil {
			return nil, fmt.Errorf("%s: %w", r.position, err)
		}
	}
	return m, nil
}

func (e *mapEntry) parse(r fieldReader) error {
	name, err := r.nextValue("map name")
	if err != nil {
		return err
	}
	e.mapName = name.text
	if e.systemUser, err = r.nextValue("system user name"); err != nil {
		return err
	}
	if e.role, err = r.nextValue("database user name"); err != nil {
		return err
	}
	if len(r) > 0 {
		return errors.New("the line has more than three fields")
	}
	if err := errors.Join(e.systemUser.compilePattern(), e.role.compilePattern()); err != nil || !e.usesCaptureGroup() {
		return err
	}
	switch p := e.systemUser.pattern; {
	case p.re.NumSubexp() == 0:
		return errors.New(`the regular expression has no group for \1`)
	case p.nonGreedy:
		return errors.New(`\1 is not supported with a non-greedy quantifier`)
	case strings.Count(e.role.text, `\1`) > 1:
		return errors.New(`\1 is supported only once in a name`)
	}
	return nil
}

// usesCaptureGroup reports whether the role's name contains a part of the system user's name.
func (e *mapEntry) usesCaptureGroup() bool {
	return e.systemUser.pattern != nil && e.role.pattern == nil && !e.role.isGroup() && strings.Contains(e.role.text, `\1`)
}

// Allows reports whether the map lets a system user, or the holder of a certificate with that
// name, log in as user.
func (m *UserMaps) Allows(mapName, systemUser, user string, env Environment) (bool, error) {
	if m == nil {
		return false, nil
	}
	for _, e := range m.entries {
		if e.mapName != mapName || !e.systemUser.matchesName(systemUser) {
			continue
		}
		role := e.role
		if e.usesCaptureGroup() {
			group, ok := e.systemUser.pattern.firstGroup(systemUser)
			if !ok {
				return false, nil // PostgreSQL stops here with an error
			}
			// The result is a plain name, even if it reads "all" or "+admins".
			role = token{text: strings.Replace(role.text, `\1`, group, 1), quoted: true}
		}
		if ok, err := role.matchesUser(user, env); ok || err != nil {
			return ok, err
		}
	}
	return false, nil
}
