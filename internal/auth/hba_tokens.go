package auth

import (
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"
	"strings"
)

// This file splits pg_hba.conf and pg_ident.conf into records, fields and tokens, and expands
// their include directives and @file references.

// Files gives the parsers access to the file system.
type Files interface {
	ReadFile(path string) ([]byte, error)
	// ReadDir returns the names of the directory's entries that are not directories.
	ReadDir(path string) ([]string, error)
}

// token is one element of a comma-separated list.
type token struct {
	text    string
	quoted  bool     // the token began with a double quote, so it is not a keyword, +group or @file
	pattern *pattern // set for a database or user that begins with a slash
}

func (t token) isKeyword(word string) bool { return !t.quoted && t.text == word }

// record is one logical line.
type record struct {
	position string // file:line
	fields   [][]token
}

// Limits on nested files. The depth limit is PostgreSQL's. The other two stop the exponential
// growth from files that each refer to the next one many times.
const (
	maxIncludeDepth = 10
	maxFilesRead    = 10_000
	maxTokens       = 2_000_000
)

type tokenizer struct {
	files             Files
	filesRead, tokens int
}

// readFile returns the records of a file, with those of the files that it includes.
func (z *tokenizer) readFile(path string, depth int) ([]record, error) {
	data, err := z.open(path, depth)
	if err != nil {
		return nil, err
	}
	return z.parse(path, data, depth)
}

func (z *tokenizer) open(path string, depth int) ([]byte, error) {
	if depth > maxIncludeDepth {
		return nil, fmt.Errorf("%s: files are nested more than %d deep", path, maxIncludeDepth)
	}
	z.filesRead++
	if z.filesRead > maxFilesRead {
		return nil, fmt.Errorf("%s: more than %d files are included", path, maxFilesRead)
	}
	return z.files.ReadFile(path)
}

func (z *tokenizer) parse(path string, data []byte, depth int) ([]record, error) {
	text, err := decodeText(data)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	var records []record
	lines := strings.Split(text, "\n")
	for next := 0; next < len(lines); {
		position := fmt.Sprintf("%s:%d", path, next+1)
		line, used := joinContinuedLines(lines[next:])
		next += used
		found, err := z.parseLine(line, position, filepath.Dir(path), depth)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", position, err)
		}
		records = append(records, found...)
	}
	return records, nil
}

// joinContinuedLines returns the first logical line and the number of lines that it spans. A
// backslash at the end continues a line even in a comment or within quotes.
func joinContinuedLines(lines []string) (joined string, used int) {
	var b strings.Builder
	for continued := true; continued && used < len(lines); used++ {
		var part string
		part, continued = strings.CutSuffix(strings.TrimRight(lines[used], "\r"), `\`)
		b.WriteString(part)
	}
	return b.String(), used
}

func (z *tokenizer) parseLine(line, position, dir string, depth int) ([]record, error) {
	fields, err := splitFields(line)
	if err != nil || len(fields) == 0 {
		return nil, err
	}
	for i := range fields {
		if fields[i], err = z.expandReferences(fields[i], dir, depth); err != nil {
			return nil, err
		}
	}
	if len(fields) == 2 && len(fields[0]) == 1 && len(fields[1]) == 1 {
		switch target := resolvePath(dir, fields[1][0].text); fields[0][0].text {
		case "include":
			return z.readFile(target, depth+1)
		case "include_if_exists":
			data, err := z.open(target, depth+1)
			if errors.Is(err, fs.ErrNotExist) {
				return nil, nil
			} else if err != nil {
				return nil, err
			}
			return z.parse(target, data, depth+1)
		case "include_dir":
			if strings.TrimSpace(fields[1][0].text) == "" {
				return nil, errors.New("include_dir needs the name of a directory")
			}
			return z.readDir(target, depth+1)
		}
	}
	return []record{{position, fields}}, nil
}

// readDir returns the records of a directory's *.conf files, in the order of their names.
func (z *tokenizer) readDir(dir string, depth int) ([]record, error) {
	names, err := z.files.ReadDir(dir)
	if err != nil {
		return nil, err
	}
	var records []record
	for _, name := range slices.Sorted(slices.Values(names)) {
		if strings.HasPrefix(name, ".") || !strings.HasSuffix(name, ".conf") {
			continue
		}
		found, err := z.readFile(filepath.Join(dir, name), depth)
		if err != nil {
			return nil, err
		}
		records = append(records, found...)
	}
	return records, nil
}

// expandReferences replaces each @file by the tokens in that file. An empty file gives a list that
// matches nobody, so that removing its last name takes effect.
func (z *tokenizer) expandReferences(field []token, dir string, depth int) ([]token, error) {
	var expanded []token
	for _, t := range field {
		if t.quoted || len(t.text) < 2 || t.text[0] != '@' {
			expanded = append(expanded, t)
			continue
		}
		records, err := z.readFile(resolvePath(dir, t.text[1:]), depth+1)
		if err != nil {
			return nil, err
		}
		for _, r := range records {
			expanded = append(expanded, slices.Concat(r.fields...)...)
		}
	}
	z.tokens += len(expanded)
	if z.tokens > maxTokens {
		return nil, fmt.Errorf("the files contain more than %d names", maxTokens)
	}
	return expanded, nil
}

func resolvePath(dir, path string) string {
	if filepath.IsAbs(path) {
		return path
	}
	return filepath.Join(dir, path)
}

// splitFields splits a line at white space. A comma directly after a token continues the field,
// even if white space follows the comma.
func splitFields(line string) (fields [][]token, err error) {
	if strings.ContainsRune(line, 0) {
		return nil, errors.New("the line contains a NUL byte")
	}
	if strings.ContainsRune(line, '\r') { // a comment would hide all the lines after it
		return nil, errors.New("the line contains a carriage return; end lines with LF or CR LF")
	}
	for continues := false; ; continues = strings.HasPrefix(line, ",") {
		line = strings.TrimLeft(line, " \t,")
		if line == "" || line[0] == '#' {
			return fields, nil
		}
		var t token
		if t, line, err = cutToken(line); err != nil {
			return nil, err
		}
		if !continues {
			fields = append(fields, nil)
		}
		fields[len(fields)-1] = append(fields[len(fields)-1], t)
	}
}

// cutToken reads the token at the start of line. Any part of it may be in double quotes.
func cutToken(line string) (t token, rest string, err error) {
	t.quoted = line[0] == '"'
	var text strings.Builder
	for {
		end := strings.IndexAny(line, " \t,#\"")
		if end < 0 {
			end = len(line)
		}
		text.WriteString(line[:end])
		if line = line[end:]; !strings.HasPrefix(line, `"`) {
			t.text = text.String()
			return t, line, nil
		}
		part, after, closed := cutQuoted(line)
		if !closed {
			return t, "", errors.New("a double quote is not closed")
		}
		text.WriteString(part)
		line = after
	}
}
