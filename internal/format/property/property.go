// Package property lists what a tenant (a keyspace) and a cluster consist of besides their keys,
// and says what happens to each of those parts in a recovery.
//
// A property is one such part, like a quota, a setting or the trusted CAs. A path is one way of
// recovery, like a restore over an existing keyspace. A recovery can take a property from two
// places: the saved state that it brings back, and the live cluster. For each property and path, a
// rule says which of the two wins, or that the property is dropped.
//
// table.go has those rules. It names every field of the catalog and of a keyspace's head, which is
// the part of its state that is not keys, leases or users. A restore under a free name carries a
// catalog.Policy, so a field that it is to give back must be in that type too. All other paths copy
// fields only through Table.Carry. The code warns the operator of the properties that
// Table.Dropped returns. To add a field, give it a row in table.go: a test in
// internal/admin/carry fails until it has one. docs/reference/properties.md is generated from
// the table.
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

// Path is a way in which a keyspace or a cluster is recovered.
type Path int

// The paths.
const (
	// InPlace recovers a group from its surviving replicas.
	InPlace Path = iota
	// FromBackup recovers a keyspace that has lost its quorum from its latest state in the backup.
	FromBackup
	// OverLive restores a saved state in the place of a keyspace that exists.
	OverLive
	// FreeName restores a keyspace under its own name, when no keyspace has that name any more.
	FreeName
	// Copy makes a keyspace beside the original, as `keyspace copy`, `import` and `restore
	// --as` do.
	Copy
	// WholeCluster makes a new cluster from an archive.
	WholeCluster

	// Paths is the number of paths.
	Paths
)

// Rule says where a path takes a property from.
type Rule int

// The values of Rule. The zero value means that no rule was given.
const (
	// Live leaves the property as it is in the running cluster.
	Live Rule = iota + 1
	// Saved takes it from the state that is restored or copied.
	Saved
	// Newest takes the live value if the keyspace exists, and the saved value otherwise.
	Newest
	// Dropped leaves it unset.
	Dropped
	// Adjusted means that the code of the recovery computes the value. The property's row in the
	// table says how.
	Adjusted
	// Own means that the recovered keyspace or cluster gets a new value of its own.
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
	// Bookkeeping marks a property that flotilla maintains, and that no operator sets. The operator
	// is not told when it changes, and docs/reference/properties.md leaves it out.
	Bookkeeping bool
	// Back and Dismiss are commands for the operator after a recovery has dropped the property.
	// Back sets the property again, and Dismiss declares that it is not wanted. NAME stands for the
	// keyspace in both. If a property has these commands, `flotilla status` reports it for as long
	// as it is missing. The commands stand in backquotes, and may have a few words around them.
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

// Carry copies each property into the struct to, from saved or from live, as the property's rule
// for path says. to, saved and live point to structs of one type. saved and live may be nil, and
// the fields that would come from them then stay as they are. Fields whose rule is Adjusted or Own
// stay as they are too.
func (t Table) Carry(path Path, to, saved, live any) {
	for _, p := range t {
		for _, name := range p.Fields {
			// Skip the fields that belong to another type than that of to.
			target := field(to, name)
			if !target.IsValid() {
				continue
			}
			if from := valueByRule(p.Rules[path], name, target.Type(), saved, live); from.IsValid() {
				target.Set(from)
			}
		}
	}
}

// valueByRule returns the value that rule gives to the named field, whose type is typ. It returns
// the invalid reflect.Value if the field is to stay as it is.
func valueByRule(rule Rule, name string, typ reflect.Type, saved, live any) reflect.Value {
	switch rule {
	case Live:
		return field(live, name)
	case Saved:
		return field(saved, name)
	case Newest:
		if value := field(live, name); value.IsValid() {
			return value
		}
		return field(saved, name)
	case Dropped:
		return reflect.Zero(typ)
	}
	// The rule is Adjusted or Own, so the caller of Carry sets the field.
	return reflect.Value{}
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

// Value returns a text with those fields of p that are set in the given structs. It is empty if
// none is set. The text is meant for comparing two values, not for display.
func (p *Property) Value(structs ...any) string {
	var set []string
	for _, s := range structs {
		for _, name := range p.Fields {
			if f := field(s, name); isSet(f) {
				set = append(set, fmt.Sprintf("%s=%v", name[strings.LastIndex(name, ".")+1:], f))
			}
		}
	}
	return strings.Join(set, " ")
}

// isSet reports whether the field f exists, and holds neither its zero value nor an empty slice.
func isSet(f reflect.Value) bool {
	if !f.IsValid() || f.IsZero() {
		return false
	}
	return f.Kind() != reflect.Slice || f.Len() > 0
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
