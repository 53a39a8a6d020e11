// Package property defines what makes up a tenant and a cluster besides their keys, and what each
// way of recovery does to each part.
//
// A property is one such part, like a quota, a setting or the trusted CAs. A path is one way of
// recovery, like a restore over an existing keyspace. A path can have two origins for a property:
// the saved state that it brings back, and the live cluster. For each property and path, a rule
// says which origin wins, or that the property is dropped.
//
// table.go has those rules. It names every field of the catalog and of a keyspace's head, which is
// the part of its state that is not keys, leases or users. The code of a path copies fields only
// through Table.Carry, and tells the operator what Table.Dropped returns. To add a field, give it a
// row in table.go: a test in internal/recovery/carry fails until it has one.
// docs/reference/properties.md is generated from the table.
//
// Fields are found by name, with reflection. So this package need not import package catalog, which
// uses the table too.
package property

import (
	"fmt"
	"reflect"
	"slices"
	"strings"
)

// Path is a way in which a keyspace or a cluster comes back.
type Path int

// The paths.
const (
	// InPlace recovers a group from its surviving replicas.
	InPlace Path = iota
	// FromBackup recovers a keyspace that has lost its quorum from its latest state in the backup.
	FromBackup
	// OverLive restores a saved state in the place of a keyspace that exists.
	OverLive
	// FreeName restores a keyspace under its own name, which no keyspace has.
	FreeName
	// Copy makes a keyspace beside the original, as `keyspace copy`, `import` and `restore
	// --as` do.
	Copy
	// WholeCluster makes a new cluster from an archive.
	WholeCluster

	// Paths is their number.
	Paths
)

// Rule says where a path takes a property from.
type Rule int

// The rules. Zero is no rule.
const (
	// Live leaves the property as it is in the running cluster.
	Live Rule = iota + 1
	// Saved takes it from the state that is restored or copied.
	Saved
	// Newest is Live if the keyspace exists, and otherwise Saved.
	Newest
	// Dropped leaves it unset.
	Dropped
	// Adjusted means that the path's own code derives the property, as its row in the table says.
	Adjusted
	// Own means that the path gives the property a new value.
	Own
)

// Rules has the rule of each Path.
type Rules [Paths]Rule

// Property is one part of a tenant or a cluster.
type Property struct {
	// Name is what messages call the property. For a setting, it is the setting's name.
	Name string
	// Fields are the struct fields that hold the property. Each is the name of a type and the path
	// of a field in it, such as "Group.Access.Open".
	Fields []string
	Rules  Rules
	// Bookkeeping marks a property that no operator has chosen. A change of it is not announced,
	// and docs/reference/properties.md leaves it out.
	Bookkeeping bool
	// Back is the command that brings the property back, and Dismiss the command that says it is
	// not wanted. NAME stands for the keyspace. If a property has these commands, status reports a
	// finding while it is missing.
	Back, Dismiss string
	// Remark explains the rules in docs/reference/properties.md.
	Remark string
}

// Table is a list of properties. There are two, Tenant and Cluster.
type Table []*Property

// Find returns the property with that name, or nil.
func (t Table) Find(name string) *Property {
	if i := slices.IndexFunc(t, func(p *Property) bool { return p.Name == name }); i >= 0 {
		return t[i]
	}
	return nil
}

// Carry sets the fields of to by the rules of a path. to, saved and live point to structs of one
// type. saved and live may be nil, and the fields that would come from them then stay as they are.
// Fields whose rule is Adjusted or Own stay as they are too.
func (t Table) Carry(path Path, to, saved, live any) {
	for _, p := range t {
		for _, name := range p.Fields {
			// Skip the fields that belong to another type than that of to.
			target := field(to, name)
			if !target.IsValid() {
				continue
			}
			// from is the value to copy. It starts as the live value, which is right for Live, and
			// for Newest if there is a live struct. It is the invalid reflect.Value if live is nil.
			from, rule := field(live, name), p.Rules[path]
			switch {
			case rule == Dropped:
				from = reflect.Zero(target.Type())
			case rule == Saved, rule == Newest && !from.IsValid():
				from = field(saved, name)
			case rule != Live && rule != Newest:
				continue
			}
			if from.IsValid() {
				target.Set(from)
			}
		}
	}
}

// Dropped returns the properties that an operator has set in the given structs, and that a path
// leaves unset.
func (t Table) Dropped(path Path, structs ...any) (dropped Table) {
	for _, p := range t {
		if p.Rules[path] == Dropped && !p.Bookkeeping && p.Value(structs...) != "" {
			dropped = append(dropped, p)
		}
	}
	return dropped
}

// Names returns the names of the properties, with commas between them.
func (t Table) Names() string {
	var names []string
	for _, p := range t {
		names = append(names, p.Name)
	}
	return strings.Join(names, ", ")
}

// Value returns the fields of p that are set in the given structs, as a text that is only good for
// comparing. It is empty if none is set.
func (p *Property) Value(structs ...any) string {
	var set []string
	for _, s := range structs {
		for _, name := range p.Fields {
			if f := field(s, name); f.IsValid() && !f.IsZero() && (f.Kind() != reflect.Slice || f.Len() > 0) {
				set = append(set, fmt.Sprintf("%s=%v", name[strings.LastIndex(name, ".")+1:], f))
			}
		}
	}
	return strings.Join(set, " ")
}

// field returns the named field of the struct that pointer points to. It returns the invalid
// reflect.Value if pointer is nil, or if the name begins with another type than that of the struct.
func field(pointer any, name string) reflect.Value {
	v := reflect.Indirect(reflect.ValueOf(pointer))
	root, path, _ := strings.Cut(name, ".")
	if !v.IsValid() || v.Type().Name() != root {
		return reflect.Value{}
	}
	for step := range strings.SplitSeq(path, ".") {
		v = v.FieldByName(step)
	}
	return v
}
