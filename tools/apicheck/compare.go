package main

import (
	"fmt"
	"go/types"
	"reflect"
	"slices"
	"strings"

	"golang.org/x/exp/apidiff"
)

// findIncompatibleChanges returns one line for each change that can break code written against the
// released version.
func findIncompatibleChanges(released, current *apidiff.Module) []string {
	c := &comparison{module: released.Path, current: current, moved: map[*types.TypeName]types.Type{}, visited: map[*types.Named]bool{}}
	released, current = withoutInternal(released), withoutInternal(current)
	for _, p := range released.Packages {
		for _, name := range p.Scope().Names() {
			before, wasType := p.Scope().Lookup(name).(*types.TypeName)
			after, isType := c.lookUp(p.Path(), name).(*types.TypeName)
			if wasType && isType && after.IsAlias() {
				if named, ok := types.Unalias(before.Type()).(*types.Named); ok {
					c.moved[named.Obj()] = types.Unalias(after.Type())
				}
			}
		}
	}
	for _, p := range released.Packages {
		for _, name := range p.Scope().Names() {
			if before, after := p.Scope().Lookup(name), c.lookUp(p.Path(), name); before.Exported() && after != nil {
				c.compareObjects(p.Name()+"."+name, before, after)
			}
		}
	}
	for _, change := range apidiff.ModuleChanges(released, current).Changes {
		// apidiff reports a type that has moved to another package as changed, so skip these
		// reports. compareObjects has already reported the real changes of type.
		if !change.Compatible && !strings.Contains(change.Message, ": changed from ") {
			c.findings = append(c.findings, strings.TrimPrefix(change.Message, "./"))
		}
	}
	slices.Sort(c.findings)
	return slices.Compact(c.findings)
}

func withoutInternal(m *apidiff.Module) *apidiff.Module {
	return &apidiff.Module{Path: m.Path, Packages: slices.DeleteFunc(slices.Clone(m.Packages), func(p *types.Package) bool {
		return strings.Contains(p.Path()+"/", "/internal/")
	})}
}

// comparison compares the types of two versions of a module.
type comparison struct {
	module   string
	current  *apidiff.Module
	moved    map[*types.TypeName]types.Type // released types that are aliases now, and their targets
	visited  map[*types.Named]bool          // released types whose members have been compared
	findings []string
}

// lookUp returns a package-level object of the current version, or nil.
func (c *comparison) lookUp(path, name string) types.Object {
	for _, p := range c.current.Packages {
		if p.Path() == path {
			return p.Scope().Lookup(name)
		}
	}
	return nil
}

// compareObjects compares two package-level declarations. A function may become a variable.
func (c *comparison) compareObjects(name string, before, after types.Object) {
	b, a := reflect.TypeOf(before).Elem().Name(), reflect.TypeOf(after).Elem().Name()
	if b != a && (b != "Func" || a != "Var") {
		c.findings = append(c.findings, fmt.Sprintf("%s: changed from %s to %s", name, b, a))
	}
	c.compareTypes(name, before.Type(), after.Type())
}

func (c *comparison) compareTypes(name string, before, after types.Type) {
	if !c.isSameType(before, after) {
		qualify := (*types.Package).Name
		c.findings = append(c.findings, fmt.Sprintf("%s: changed from %s to %s", name, types.TypeString(before, qualify), types.TypeString(after, qualify)))
	}
}

// isSameType is types.Identical across versions. It also compares the members of each named type it meets.
func (c *comparison) isSameType(before, after types.Type) bool {
	after = types.Unalias(after)
	switch b := types.Unalias(before).(type) {
	case *types.Named:
		a, ok := after.(*types.Named)
		if !ok || !c.isSameNamedType(b, a) {
			return false
		}
		c.compareMembers(b, a)
		return slices.EqualFunc(slices.Collect(b.TypeArgs().Types()), slices.Collect(a.TypeArgs().Types()), c.isSameType)
	case *types.Pointer:
		a, ok := after.(*types.Pointer)
		return ok && c.isSameType(b.Elem(), a.Elem())
	case *types.Slice:
		a, ok := after.(*types.Slice)
		return ok && c.isSameType(b.Elem(), a.Elem())
	case *types.Array:
		a, ok := after.(*types.Array)
		return ok && b.Len() == a.Len() && c.isSameType(b.Elem(), a.Elem())
	case *types.Chan:
		a, ok := after.(*types.Chan)
		return ok && b.Dir() == a.Dir() && c.isSameType(b.Elem(), a.Elem())
	case *types.Map:
		a, ok := after.(*types.Map)
		return ok && c.isSameType(b.Key(), a.Key()) && c.isSameType(b.Elem(), a.Elem())
	case *types.Signature:
		a, ok := after.(*types.Signature)
		return ok && b.Variadic() == a.Variadic() && c.isSameTuple(b.Params(), a.Params()) && c.isSameTuple(b.Results(), a.Results())
	default:
		return b.String() == after.String()
	}
}

func (c *comparison) isSameNamedType(before, after *types.Named) bool {
	if target, ok := c.moved[before.Obj()]; ok {
		return types.Identical(target, after)
	}
	b, a := before.Obj(), after.Obj()
	if b.Pkg() == nil || a.Pkg() == nil { // predeclared, such as error
		return b == a
	}
	// Users cannot name an unexported type, so it may be renamed.
	return b.Pkg().Path() == a.Pkg().Path() && (b.Name() == a.Name() || !b.Exported())
}

func (c *comparison) isSameTuple(before, after *types.Tuple) bool {
	return slices.EqualFunc(slices.Collect(before.Variables()), slices.Collect(after.Variables()), func(b, a *types.Var) bool {
		return c.isSameType(b.Type(), a.Type())
	})
}

// compareMembers checks that the new version of a type has all exported fields and methods of the
// old version. It skips types that the module does not declare.
func (c *comparison) compareMembers(before, after *types.Named) {
	p := before.Obj().Pkg()
	if p == nil || !strings.HasPrefix(p.Path(), c.module) || c.visited[before] {
		return
	}
	c.visited[before] = true
	name := p.Name() + "." + before.Obj().Name()
	if types.Comparable(before) && !types.Comparable(after) {
		c.findings = append(c.findings, name+": old is comparable, new is not")
	}
	var members []types.Object
	for m := range before.Methods() {
		members = append(members, m)
	}
	switch u := before.Underlying().(type) {
	case *types.Struct:
		for f := range u.Fields() {
			members = append(members, f)
			if f.Embedded() && !f.Exported() {
				members = append(members, promotedMembers(f.Type())...)
			}
		}
	case *types.Interface:
		for m := range u.Methods() {
			members = append(members, m)
		}
		if a, ok := after.Underlying().(*types.Interface); !ok || a.NumMethods() > u.NumMethods() {
			c.findings = append(c.findings, name+": existing implementations no longer satisfy the interface")
		}
	default:
		c.compareTypes(name, u, after.Underlying())
	}
	for _, m := range members {
		if !m.Exported() {
			continue
		}
		if found, _, _ := types.LookupFieldOrMethod(after, true, nil, m.Name()); found == nil {
			c.findings = append(c.findings, name+"."+m.Name()+": removed")
		} else {
			c.compareTypes(name+"."+m.Name(), m.Type(), found.Type())
		}
	}
}

// promotedMembers returns the methods and fields that an embedded field of type t contributes.
func promotedMembers(t types.Type) (members []types.Object) {
	if pointer, ok := t.(*types.Pointer); ok {
		t = pointer.Elem()
	}
	for m := range types.NewMethodSet(types.NewPointer(t)).Methods() {
		members = append(members, m.Obj())
	}
	if s, ok := t.Underlying().(*types.Struct); ok {
		for f := range s.Fields() {
			members = append(members, f)
		}
	}
	return members
}
