package causes

import (
	"fmt"
	"slices"
	"strings"

	"flotilla/catalog"
	"flotilla/client/protocol"
	"flotilla/internal/status/findings"
	"flotilla/internal/status/findings/emit"
	"flotilla/internal/util/phrase"
	"flotilla/raft/wire"
)

// maxErrorBytes is the length to which a quoted error is shortened: about two lines of a terminal.
const maxErrorBytes = 120

// sentence has a format for one thing, and one for several.
type sentence struct{ one, many string }

func (s sentence) about(things string, count int) string {
	if count == 1 {
		return fmt.Sprintf(s.one, things)
	}
	return fmt.Sprintf(s.many, things)
}

// describe completes the texts of d, once it has all its nodes, groups and findings.
//
// A finding is one thing that status has found wrong, and a cause explains several findings. A
// draft is a cause that is still being put together, and the folder assigns ("folds") the findings
// to the drafts. d.fault is set if the cause is a fault of nodes. d.reports counts the findings
// that report the cause itself, and d.groups has the groups that the cause has put into each state.
//
// The text has two parts: what is wrong, and its worst effect on groups.
func (f *folder) describe(d *draft) {
	slices.Sort(d.nodes)
	if d.fault != nil && d.fault.says.one != "" && len(d.nodes) > 0 {
		d.Detail = d.detail()
		d.Text = d.fault.says.about(nodeList(d.nodes), len(d.nodes))
	} else if d.reports > 1 {
		d.Text += fmt.Sprintf(" (and %d more like it)", d.reports-1)
	}
	if d.fault != nil {
		d.Text += f.effectOf(d)
	}

	if stopped := d.stopped(); len(stopped) > 0 {
		d.raise(protocol.LevelOutage)
		if d.Detail == "" && slices.ContainsFunc(stopped, isMetadata) && !f.hasAllKeyspaces(stopped) {
			d.Detail = "group 0 has no leader, so the cluster cannot be changed"
		}
	}
	if d.Code == findings.NodeDown.Code && len(d.nodes) > 0 && len(d.groups[affected]) == 0 {
		d.Next = sentence{"start %s, or remove it", "start %s, or remove them"}.about(nodeList(d.nodes), len(d.nodes)) +
			" with `flotilla member remove`"
	}
	d.Text, d.Runbook = capitalize(d.Text), findings.Runbook(d.Code)
}

// detail returns the reason that the first finding gives, if any. A long chain of errors loses its
// outer parts, because the innermost says most.
func (d *draft) detail() string {
	quoted := emit.Detail(d.first)
	for len(quoted) > maxErrorBytes && strings.Contains(quoted, ": ") {
		_, quoted, _ = strings.Cut(quoted, ": ")
	}
	return quoted
}

// effectOf returns the end of the sentence about d, which names its worst effect on groups.
func (f *folder) effectOf(d *draft) string {
	if stopped := d.stopped(); len(stopped) > 0 {
		return noWrites.about(f.tenants(stopped))
	}
	for _, e := range effects {
		if groups := d.groups[e.state]; len(groups) > 0 {
			return e.follows.about(f.tenants(groups))
		}
	}
	if len(d.groups[affected]) == 0 {
		return ""
	}
	names, _ := f.tenants(d.groups[affected])
	return ", affecting " + names
}

func (f *folder) isKeyspace(g *protocol.GroupStatus) bool {
	return g.Kind == catalog.KeyspaceKind || f.nameOf(g.ID) != ""
}

// isInUse reports whether g is a keyspace that no restore has replaced.
func (f *folder) isInUse(g *protocol.GroupStatus) bool {
	return f.isKeyspace(g) && !catalog.IsReplaced(f.nameOf(g.ID), g.ID)
}

// hasAllKeyspaces reports whether groups has every keyspace that is in use.
func (f *folder) hasAllKeyspaces(groups []*protocol.GroupStatus) bool {
	all := f.st.KeyspaceTotals.Count
	for i := range f.st.Keyspaces {
		if k := &f.st.Keyspaces[i]; catalog.IsReplaced(k.Name, k.Group) {
			all--
		}
	}
	keyspaces := slices.DeleteFunc(slices.Clone(groups), func(g *protocol.GroupStatus) bool {
		return !f.isInUse(g)
	})
	return len(keyspaces) > 0 && int64(len(keyspaces)) >= all
}

// tenants returns a phrase for groups, and how many things the phrase refers to. It names the
// keyspaces, and then counts the other groups. It leaves that count out if every keyspace is among
// the groups, which says enough.
//
// A keyspace that a restore has replaced counts as an other group, as in the Overview, unless no
// keyspace in use is among the groups.
func (f *folder) tenants(groups []*protocol.GroupStatus) (text string, count int) {
	isTenant := f.isKeyspace
	if slices.ContainsFunc(groups, f.isInUse) {
		isTenant = f.isInUse
	}

	var names, others []string
	for _, g := range groups {
		if !isTenant(g) {
			others = append(others, g.ID.String())
		} else {
			count++
			if f.nameOf(g.ID) != "" {
				names = append(names, f.nameOf(g.ID))
			}
		}
	}

	slices.Sort(names)
	text = phrase.NamesOrCount("keyspace", names, count)
	switch {
	case count == 0:
		return phrase.NamesOrCount("group", others, len(others)), len(others)
	case len(others) == 0, f.hasAllKeyspaces(groups):
		return text, count
	}
	return text + " and " + phrase.Count(len(others), "other group"), len(groups)
}

func nodeList(ids []wire.NodeID) string {
	names := make([]string, len(ids))
	for i, id := range ids {
		names[i] = id.String()
	}
	return phrase.WithExamples("node", names, len(names))
}

// capitalize makes the first letter upper case, if it is a letter of ASCII.
func capitalize(text string) string {
	if text != "" && 'a' <= text[0] && text[0] <= 'z' {
		return strings.ToUpper(text[:1]) + text[1:]
	}
	return text
}
