package route

import (
	"bytes"
	"encoding/csv"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/google/go-cmp/cmp"
)

var rewrite = flag.Bool("rewrite", false, "write the results to testdata instead of comparing them")

// example is one statement of a script. A script is a list of statements separated by empty lines,
// each followed by its expected class in lines that begin with =>. Lines that begin with # before a
// statement are comments. The comment "# no catalog" or "# strings with backslashes" at the top of
// a file changes how its statements are classified.
type example struct {
	comment, sql, want string
}

func readScript(t testing.TB, file string) []example {
	t.Helper()
	content, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	var examples []example
	for block := range strings.SplitSeq(string(content), "\n\n") {
		var e example
		for line := range strings.Lines(strings.Trim(block, "\n") + "\n") {
			switch {
			case strings.HasPrefix(line, "#") && e.sql == "":
				e.comment += line
			case strings.HasPrefix(line, "=>"):
				e.want += line
			default:
				e.sql += line
			}
		}
		e.sql = strings.TrimSuffix(e.sql, "\n")
		examples = append(examples, e)
	}
	return examples
}

func scriptFiles(t *testing.T) []string {
	t.Helper()
	files, err := filepath.Glob("testdata/*.txt")
	if err != nil || len(files) == 0 {
		t.Fatal("no scripts", err)
	}
	return files
}

func TestScripts(t *testing.T) {
	for _, file := range scriptFiles(t) {
		t.Run(strings.TrimSuffix(filepath.Base(file), ".txt"), func(t *testing.T) {
			examples := readScript(t, file)
			c, conforming := scriptOptions(t, examples)
			var out strings.Builder
			for i, e := range examples {
				if i > 0 {
					out.WriteString("\n")
				}
				out.WriteString(e.comment)
				if e.sql == "" && e.want == "" {
					continue
				}
				got := formatClass([]byte(e.sql), Classify([]byte(e.sql), conforming, c))
				fmt.Fprintf(&out, "%s\n%s", e.sql, got)
				if !*rewrite && got != e.want {
					t.Errorf("%s\n%s", e.sql, cmp.Diff(e.want, got))
				}
			}
			if *rewrite {
				if err := os.WriteFile(file, []byte(out.String()), 0o666); err != nil {
					t.Fatal(err)
				}
			}
		})
	}
}

// scriptOptions returns the catalog and the value of standard_conforming_strings for a script.
func scriptOptions(t testing.TB, examples []example) (c *Catalog, conforming bool) {
	c, conforming = scriptCatalog(t), true
	switch head := examples[0].comment; {
	case strings.Contains(head, "# no catalog"):
		c = nil
	case strings.Contains(head, "# strings with backslashes"):
		conforming = false
	}
	return c, conforming
}

// formatClass formats a class in the notation of the scripts.
func formatClass(sql []byte, c Class) string {
	var b strings.Builder
	fmt.Fprintf(&b, "=> %s: %s", c.Kind, c.Reason)
	if c.Kind == Write {
		end := len(sql)
		if n := bytes.IndexAny(sql[c.At:], " \t\n"); n >= 0 {
			end = c.At + n
		}
		fmt.Fprintf(&b, " at %s", sql[c.At:end])
	}
	for _, f := range []struct {
		set  bool
		name string
	}{
		{c.Pin != PinNone, "pin=" + c.Pin.String()},
		{c.Frees == ^PinNone, "frees=all"},
		{c.Frees != PinNone && c.Frees != ^PinNone, "frees=" + c.Frees.String()},
		{c.Prepared != PreparedNone, "prepared=" + c.Prepared.String()},
		{c.Currval, "currval"},
		{c.Nextval, "nextval"},
		{c.Bare, "bare"},
		{c.Listen, "listen"},
		{c.CopyIn, "copy-in"},
		{c.Opens, "opens"},
		{c.Releases, "releases"},
		{c.Chain, "chain"},
		{c.Multi, "multi"},
		{c.Schema, "schema"},
		{c.Drop, "drop"},
		{c.Native, "native"},
		{c.Local, "local"},
		{c.Sets != "", fmt.Sprintf("sets=%q", c.Sets)},
		{c.Reads != "", fmt.Sprintf("reads=%q", c.Reads)},
		{c.Empties != "", fmt.Sprintf("empties=%q", c.Empties)},
		{c.Copies, "copies"},
		{c.Defaults, "defaults"},
		{c.Signals, "signals"},
		{c.UserCode, "user-code"},
		{c.Lasting, "lasting"},
		{c.Dynamic, "dynamic"},
		{c.Temporary, "temporary"},
		{c.Unreplicated, "unreplicated"},
		{c.Reset != ResetNone, "reset=" + strings.ReplaceAll(c.Reset.String(), " ", "-")},
		{c.Savepoint != SavepointNone, "savepoint=" + c.Savepoint.String()},
		{c.Name != "", fmt.Sprintf("name=%q", c.Name)},
		{c.Owns != "", fmt.Sprintf("owns=%q", c.Owns)},
	} {
		if f.set {
			b.WriteString("\n=> " + f.name)
		}
	}
	return b.String() + "\n"
}

// These files hold the result of CatalogQuery on PostgreSQL 15: the built-in rows, and the rows
// that testdata/schema.sql adds. TestServers compares them with a server, and updates them with
// -rewrite.
const (
	builtinFile = "testdata/builtin15.csv"
	schemaFile  = "testdata/schema15.csv"
)

var loadCatalog = sync.OnceValues(func() (*Catalog, error) {
	rows, err := storedRows()
	if err != nil {
		return nil, err
	}
	return NewCatalog(rows)
})

func storedRows() ([][]string, error) {
	builtin, err := readRows(builtinFile)
	if err != nil {
		return nil, err
	}
	made, err := readRows(schemaFile)
	return slices.Concat(builtin, made), err
}

func readRows(file string) ([][]string, error) {
	f, err := os.Open(file)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	return csv.NewReader(f).ReadAll()
}

func scriptCatalog(t testing.TB) *Catalog {
	t.Helper()
	c, err := loadCatalog()
	if err != nil {
		t.Fatal(err)
	}
	return c
}
