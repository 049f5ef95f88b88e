package rejoin

import (
	"regexp"
	"slices"
	"strings"

	"mvdan.cc/sh/v3/syntax"
)

// shellVariables describes how a shell command uses variables.
type shellVariables struct {
	required  []string // expanded without a default
	assigned  []string // given a value that does not depend on their own
	readsFile bool     // so it may set any
}

// alwaysSet holds the variables that the shell or pg_ctl sets.
var alwaysSet = []string{
	"PGDATA", "PATH", "PWD", "OLDPWD", "PPID", "IFS", "RANDOM", "HOSTNAME", "UID", "EUID", "BASHPID", "BASH_REMATCH", "PIPESTATUS",
	"SECONDS", "EPOCHSECONDS", "EPOCHREALTIME", "LINENO", "REPLY", "SHLVL", "_",
}

// findUnsetVariable returns a variable that the shell command uses without a default, and that neither the
// command nor env sets. The result is "" if there is none, or the command may read it from a file.
func findUnsetVariable(command string, env []string) string {
	var v shellVariables
	v.addScript(expandCommand(command, "./path", "000000010000000000000001"))
	for _, name := range v.required {
		if !v.readsFile && !slices.Contains(alwaysSet, name) && !hasVariable(env, name) && !slices.Contains(v.assigned, name) {
			return name
		}
	}
	return ""
}

func (v *shellVariables) addScript(script string) {
	for _, language := range []syntax.LangVariant{syntax.LangBash, syntax.LangPOSIX} {
		if file, err := syntax.NewParser(syntax.Variant(language)).Parse(strings.NewReader(script), ""); err == nil {
			syntax.Walk(file, v.addNode)
			return
		}
	}
	v.required = append(v.required, listVariables(script)...) // the server's shell may accept it
}

func (v *shellVariables) addNode(node syntax.Node) bool {
	switch n := node.(type) {
	case *syntax.ParamExp:
		if name := findRequiredName(n); name != "" {
			v.required = append(v.required, name)
		} else if n.Param != nil && n.Exp != nil && (n.Exp.Op == syntax.AssignUnset || n.Exp.Op == syntax.AssignUnsetOrNull) {
			v.assigned = append(v.assigned, n.Param.Value)
		}
	case *syntax.Assign:
		if n.Name == nil { // export $(cat file)
			v.readsFile = v.readsFile || n.Value != nil && n.Value.Lit() == ""
		} else if !n.Naked {
			v.addAssignment(n.Name.Value, n)
		}
	case *syntax.WordIter:
		v.addAssignment(n.Name.Value, n)
	case *syntax.CallExpr:
		v.addCall(n.Args)
	}
	return true
}

var withDefault = []syntax.ParExpOperator{
	syntax.DefaultUnset, syntax.DefaultUnsetOrNull, syntax.AssignUnset, syntax.AssignUnsetOrNull,
	syntax.AlternateUnset, syntax.AlternateUnsetOrNull, syntax.ErrorUnset, syntax.ErrorUnsetOrNull,
}

// findRequiredName returns the variable that an expansion needs, or "".
func findRequiredName(p *syntax.ParamExp) string {
	if p.Param == nil || !syntax.ValidName(p.Param.Value) || p.Exp != nil && slices.Contains(withDefault, p.Exp.Op) {
		return ""
	}
	return p.Param.Value
}

func (v *shellVariables) addAssignment(name string, assignment syntax.Node) {
	for node := range syntax.Preorder(assignment) {
		if p, ok := node.(*syntax.ParamExp); ok && findRequiredName(p) == name {
			return
		}
	}
	v.assigned = append(v.assigned, name)
}

var (
	shellProgram = regexp.MustCompile(`(?:^|/)(?:a|ba|da|k|z)?sh$`)
	scriptFlag   = regexp.MustCompile(`^-[A-Za-z]*c[A-Za-z]*$`)
	// otherVariables matches the programs after which a shell does not have only the server's variables.
	otherVariables = regexp.MustCompile(`(?:^|/)(?:envdir|ssh)$`)
)

// addCall adds what the words of a simple command assign, and the script that they pass to a nested shell.
func (v *shellVariables) addCall(words []*syntax.Word) {
	var program string
	var inShell, inScript bool
	for i, word := range words {
		text := unquote(word)
		switch name, _, assigns := strings.Cut(text, "="); {
		case i == 0 && (text == "." || text == "source" || text == "eval"):
			v.readsFile = true
		case inScript:
			v.addScript(text)
		case otherVariables.MatchString(text):
			return
		case program == "read":
			v.assigned = append(v.assigned, text)
		case assigns && syntax.ValidName(name): // env NAME=value
			v.addAssignment(name, word)
		case inShell:
			inScript = scriptFlag.MatchString(text)
		default:
			inShell = shellProgram.MatchString(text)
		}
		if i == 0 {
			program = text
		}
	}
}

var (
	escapeOutsideQuotes = regexp.MustCompile(`\\(.)`)
	escapeInQuotes      = regexp.MustCompile(`\\([$"\\\x60])`)
)

// unquote returns the text that a program gets for a word, with "%" for each expansion.
func unquote(word *syntax.Word) string { return joinParts(word.Parts, escapeOutsideQuotes) }

func joinParts(parts []syntax.WordPart, escape *regexp.Regexp) string {
	var text strings.Builder
	for _, part := range parts {
		switch p := part.(type) {
		case *syntax.Lit:
			text.WriteString(escape.ReplaceAllString(p.Value, "$1"))
		case *syntax.SglQuoted:
			text.WriteString(p.Value)
		case *syntax.DblQuoted:
			text.WriteString(joinParts(p.Parts, escapeInQuotes))
		default:
			text.WriteString("%")
		}
	}
	return text.String()
}
