package convert

import (
	"io"
	"path/filepath"
	"strconv"
	"strings"
	"unicode"

	"go.yaml.in/yaml/v3"
)

// setOutputKey sets the key with the given dotted path in the output.
func (c *conversion) setOutputKey(path string, value any) {
	at := &c.root
	names := strings.Split(path, ".")
	for _, name := range names[:len(names)-1] {
		at = ensureSection(at, name)
	}
	appendKey(at, names[len(names)-1], value)
}

// ensureSection returns the section with the given name inside a YAML node, and creates the section
// if it is missing.
func ensureSection(at *yaml.Node, name string) *yaml.Node {
	for i := 0; i < len(at.Content); i += 2 {
		if at.Content[i].Value == name {
			return at.Content[i+1]
		}
	}
	section := &yaml.Node{Kind: yaml.MappingNode}
	at.Content = append(at.Content, scalarNode(name), section)
	return section
}

func appendKey(at *yaml.Node, name string, value any) {
	node, ok := value.(*yaml.Node)
	if !ok {
		node = &yaml.Node{}
		_ = node.Encode(value) // cannot fail for the plain values that callers pass
	}
	at.Content = append(at.Content, scalarNode(name), node)
}

func scalarNode(text string) *yaml.Node {
	node := &yaml.Node{}
	node.SetString(text)
	return node
}

// formatFindings lists the refusals and optionally the notes. Each line starts with prefix.
func (c *conversion) formatFindings(prefix string, withNotes bool) string {
	var b strings.Builder
	list := func(title string, findings []string) {
		if len(findings) > 0 {
			b.WriteString(prefix + title + "\n")
		}
		for _, f := range findings {
			b.WriteString(prefix + "  " + escapeControls(f) + "\n")
		}
	}
	list("Cannot be converted without changing who can log in or write:", c.refusals)
	if withNotes {
		list("Notes:", c.notes)
	}
	return b.String()
}

// escapeControls keeps text from the input files on one line, so that it cannot end a YAML comment.
func escapeControls(text string) string {
	var b strings.Builder
	for _, r := range text {
		if unicode.IsPrint(r) {
			b.WriteRune(r)
		} else {
			b.WriteString(strings.Trim(strconv.QuoteRune(r), "'"))
		}
	}
	return b.String()
}

// write prints the configuration, with the findings as comments at the top.
func (c *conversion) write(w io.Writer) error {
	head := "# Converted from " + escapeControls(filepath.Base(c.options.File)) + ". configs/lsnproxy.yaml explains every key.\n#\n"
	if _, err := io.WriteString(w, head+c.formatFindings("# ", true)+"\n"); err != nil {
		return err
	}
	e := yaml.NewEncoder(w)
	e.SetIndent(2)
	if err := e.Encode(&c.root); err != nil {
		return err
	}
	return e.Close()
}
