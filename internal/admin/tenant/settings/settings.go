// Package settings has the table of the settings of a cluster and of a keyspace
// (internal/host/steward/DESIGN.md#zones-and-dead-nodes).
//
// Operators read and write a setting as a name and a text. The catalog stores it in a field of a
// group's GroupSettings, where those of group 0 stand for the whole cluster. A row of the table
// converts between the two, and has all that the commands, the reference and the controller say
// about it.
//
//	table.go     one row for each setting
//	settings.go  finding rows, and the texts that cover all settings of a group
//	values.go    the values of the settings of placement, history and auditing
//	limits.go    the values of the limits of a tenant
package settings

import (
	"maps"
	"slices"
	"strings"

	"flotilla/catalog"
	"flotilla/client/protocol"
	"flotilla/internal/format/level"
	"flotilla/raft/wire"
)

// Setting is a row of the table.
type Setting struct {
	Name  string
	Scope Scope
	// Hint names the command that shows the effect of a change. It is empty if there is none.
	Hint string
	// Limit is set if the setting bounds a tenant, who must therefore never raise it.
	Limit *Limit

	// meaning describes the setting in docs/reference/settings.md.
	meaning string
	// examples are valid values other than the default. Together they must set all fields of the
	// setting, since that is how the tests of this package learn which those are.
	examples []string
	value    conversion
}

// conversion converts a stored value to text and back. In both functions, v is the present catalog,
// and g is group 0 or a keyspace. g need not be part of v.
type conversion struct {
	show func(v *catalog.View, g *catalog.Group) string
	set  func(v *catalog.View, g *catalog.Group, value string) error
}

// Show returns the value that s has in g, in the form that Set takes.
func (s *Setting) Show(v *catalog.View, g *catalog.Group) string { return s.value.show(v, g) }

// ShowIn returns the value that s has in a keyspace with the settings w.
func (s *Setting) ShowIn(w catalog.GroupSettings) string {
	// Any id but that of group 0 makes a keyspace.
	return s.Show(new(catalog.View), &catalog.Group{ID: wire.MetadataGroup + 1, Settings: w})
}

// Default returns the value that s has in a new keyspace.
func (s *Setting) Default() string { return s.ShowIn(catalog.GroupSettings{}) }

// Set parses value into g.Settings. It fails with CodeBadRequest if the value is invalid, and with
// CodeConflict if the nodes in v cannot meet it.
func (s *Setting) Set(v *catalog.View, g *catalog.Group, value string) error {
	return s.value.set(v, g, strings.TrimSpace(value))
}

// Level returns the upgrade level that a cluster needs for s.
func (s *Setting) Level() level.Level {
	needed, _ := level.OfSetting(s.Name)
	return needed
}

// Scope says what can have a setting.
type Scope int

// The values of Scope.
const (
	Cluster Scope = 1 << iota
	Keyspace
	// Anywhere is the scope of a setting that the cluster has, and that a keyspace can override.
	Anywhere = Cluster | Keyspace
)

// ScopeOf returns Cluster for group 0, and Keyspace for any other group.
func ScopeOf(g *catalog.Group) Scope {
	if g.ID == wire.MetadataGroup {
		return Cluster
	}
	return Keyspace
}

// All returns the settings of a scope, sorted by name.
func (scope Scope) All() (all []*Setting) {
	for _, s := range table {
		if s.Scope&scope != 0 {
			all = append(all, s)
		}
	}
	return all
}

// Find returns the setting of that name, or nil if the scope has none.
func (scope Scope) Find(name string) *Setting {
	for _, s := range table {
		if s.Name == name && s.Scope&scope != 0 {
			return s
		}
	}
	return nil
}

// Require is like Find, but returns an error that lists the right names.
func (scope Scope) Require(name string) (*Setting, error) {
	if s := scope.Find(name); s != nil {
		return s, nil
	}
	return nil, badRequest("%.40q is not a setting here: the settings are %s", name, strings.Join(scope.names(), ", "))
}

// Choices returns the names of the settings for a command's help, as in "a, b or c".
func (scope Scope) Choices() string {
	names := scope.names()
	last := len(names) - 1
	return strings.Join(names[:last], ", ") + " or " + names[last]
}

func (scope Scope) names() (names []string) {
	for _, s := range scope.All() {
		names = append(names, s.Name)
	}
	return names
}

// Values returns the values of all settings of g, by name.
func Values(v *catalog.View, g *catalog.Group) map[string]string {
	values := map[string]string{}
	for _, s := range ScopeOf(g).All() {
		values[s.Name] = s.Show(v, g)
	}
	return values
}

// Changes lists the settings in which group id differs between two states of the catalog, with
// their new values. An example is "audit-writes on, replication 5".
func Changes(before, now *catalog.View, id wire.GroupID) string {
	old, _ := before.FindGroup(id)
	g, _ := now.FindGroup(id)
	var changes []string
	for _, s := range ScopeOf(&g).All() {
		if value := s.Show(now, &g); value != s.Show(before, &old) {
			changes = append(changes, s.Name+" "+value)
		}
	}
	return strings.Join(changes, ", ")
}

// Text formats the values of a scope for a reply of the client protocol, as sorted lines of
// NAME=VALUE.
//
// The longest settings that release 0.7 has stored fill a reply. So a reply that has no room leaves
// out the later settings that have their defaults, the newest first.
func Text(scope Scope, values map[string]string) string {
	var lines strings.Builder
	for _, name := range slices.Sorted(maps.Keys(values)) {
		lines.WriteString(name + "=" + values[name] + "\n")
	}
	text := lines.String()

	var unset catalog.Group
	if scope == Keyspace {
		unset.ID = wire.MetadataGroup + 1
	}
	firstLater, _ := level.OfSetting("detours")
	for l := level.Top; l >= firstLater; l-- {
		for _, s := range scope.All() {
			if len(text) > protocol.MaxTextBytes && s.Level() == l {
				text = strings.Replace(text, s.Name+"="+s.Show(new(catalog.View), &unset)+"\n", "", 1)
			}
		}
	}
	return text
}

// CheckLength refuses settings that are too long for a client to read back. That happens only if
// nearly every setting of the cluster has its longest value.
func CheckLength(v *catalog.View, g *catalog.Group) error {
	if size := len(Text(ScopeOf(g), Values(v, g))); size > protocol.MaxTextBytes {
		return conflictError("all settings together would have %d bytes, and %d fit: list fewer leader zones, or fewer nodes in maintenance",
			size, protocol.MaxTextBytes)
	}
	return nil
}
