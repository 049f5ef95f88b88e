package definitions

import (
	"context"
	"testing"

	"github.com/lsnproxy/lsnproxy/internal/walstream"
)

// The generation increases only with reported DDL and with a load that finds a different catalog.
func TestGeneration(t *testing.T) {
	for name, read := range map[string]func(*fakeServer) (*catalogData, error){
		"whole catalog": func(f *fakeServer) (*catalogData, error) { return loadFullCatalog(f.query) },
		"relations by name": func(f *fakeServer) (*catalogData, error) {
			return loadPartialCatalog(f.query, func() []string { return nil })
		},
	} {
		t.Run(name, func(t *testing.T) {
			ctx, cancel := context.WithCancel(t.Context())
			k := New(ctx, Options{Stream: walstream.New(walstream.Options{})})
			t.Cleanup(func() { cancel(); k.Wait() })
			d, f := k.Database("db"), &fakeServer{}
			load := func() {
				p, err := read(f)
				if err != nil {
					t.Fatal(err)
				}
				d.finishLoad(p, nil, loadAttempt{load: 1, full: true})
			}
			expect := func(what string, increases bool, do func()) {
				t.Helper()
				before := d.Generation()
				if do(); d.Generation() > before != increases {
					t.Errorf("%s: generation went from %d to %d", what, before, d.Generation())
				}
			}
			load()
			expect("same catalog", false, load)
			f.functions = [][]string{{"relation", "added", "", "", ""}}
			expect("other catalog", true, load)
			expect("same catalog again", false, load)
			expect("NoteChange", true, d.RecordDDL)
			expect("Stale", true, func() { d.Invalidate() })
		})
	}
}
