package causes

import (
	"fmt"
	"slices"
	"strings"

	"flotilla/catalog"
	"flotilla/client/protocol"
	"flotilla/internal/admin/status/findings"
	"flotilla/internal/util/phrase"
	"flotilla/raft/wire"
)

// maxErrorBytes is the length to which a quoted error is shortened: about two lines of a terminal.
const maxErrorBytes = 120

// maxLikewise is how many further targets a next step names.
const maxLikewise = 3

// sentence is a pair of format strings, in the singular and the plural. Each has one %s.
type sentence struct{ one, many string }

// about returns the sentence with the phrase things in place of its %s. count is how many things
// the phrase names, and selects the singular or the plural. For "nodes 1 and 2" it is 2.
func (s sentence) about(things string, count int) string {
	if count == 1 {
		return fmt.Sprintf(s.one, things)
	}
	return fmt.Sprintf(s.many, things)
}

// describe writes the texts of d, once it has all its nodes, groups and findings. d is the draft of
// a cause, which gathers the findings that report one problem (the direct findings) and those that
// report its consequences.
//
// d.Text gets two parts: what is wrong, and its worst effect on groups, as in "Node 3 is down, so 2
// keyspaces take no writes". d.Detail adds a reason, and d.Next tells the operator what to do.
func (f *grouper) describe(d *draft) {
	slices.Sort(d.nodes)
	// Say what is wrong. d.fault is set if the cause is a fault of nodes, such as being down. If
	// that fault has a sentence (says), fill in all its nodes. Otherwise keep the present text, and
	// mention how many more findings report the same cause.
	if d.fault != nil && d.fault.says.one != "" && len(d.nodes) > 0 {
		d.Detail = d.detail()
		d.Text = d.fault.says.about(nodeList(d.nodes), len(d.nodes))
	} else if d.directCount > 1 {
		d.Text += fmt.Sprintf(" (and %d more like it)", d.directCount-1)
	}
	if d.fault != nil {
		d.Text += f.effectClause(d)
	}

	if stopped := d.stoppedGroups(); len(stopped) > 0 {
		// Some groups take no writes, which is an outage. If group 0 is among them, say what that
		// means, unless all keyspaces have stopped too.
		d.raise(protocol.LevelOutage)
		if d.Detail == "" && slices.ContainsFunc(stopped, isMetadata) && !f.hasAllKeyspaces(stopped) {
			d.Detail = "group 0 has no leader, so the cluster cannot be changed"
		}
	}
	if d.Code == findings.NodeDown.Code && len(d.nodes) > 0 {
		f.describeDown(d)
	}
	d.Next += d.likewiseClause()
	d.Text, d.Runbook = capitalize(d.Text), findings.Runbook(d.Code)
}

// likewiseClause returns the end of a next step that has further targets, or "".
func (d *draft) likewiseClause() string {
	if len(d.likewise) == 0 {
		return ""
	}
	named := d.likewise[:min(len(d.likewise), maxLikewise)]
	clause := "; likewise for " + strings.Join(named, ", ")
	if more := len(d.likewise) - len(named); more > 0 {
		clause += " and " + phrase.Number(more) + " more"
	}
	return clause
}

// detail returns the reason that the first direct finding gives, if any. A long chain of wrapped
// errors is shortened from the front, because the innermost error, at the end, is the most
// informative.
func (d *draft) detail() string {
	quoted := d.firstDirect.Facts.Detail
	for len(quoted) > maxErrorBytes && strings.Contains(quoted, ": ") {
		_, quoted, _ = strings.Cut(quoted, ": ")
	}
	return quoted
}

// effectClause returns the end of the sentence about d, which names its worst effect on groups. The
// table effects has a phrase for each state of a group, the worst first.
func (f *grouper) effectClause(d *draft) string {
	if stopped := d.stoppedGroups(); len(stopped) > 0 {
		return noWrites.about(f.phraseFor(stopped))
	}
	for _, e := range effects {
		if groups := d.groups[e.state]; len(groups) > 0 {
			return e.afterCause.about(f.phraseFor(groups))
		}
	}
	// No group is in one of those states because of d. Name the groups that are in trouble for
	// another cause, and also have a replica with d's fault.
	if len(d.groups[affectedKey]) == 0 {
		return ""
	}
	names, _ := f.phraseFor(d.groups[affectedKey])
	return ", affecting " + names
}

func (f *grouper) isKeyspace(g *protocol.GroupStatus) bool {
	return g.Kind == catalog.KeyspaceKind || f.nameOf(g.ID) != ""
}

// isInUse reports whether g is a keyspace in use. A keyspace is not in use if a restore has
// set it aside.
func (f *grouper) isInUse(g *protocol.GroupStatus) bool {
	return f.isKeyspace(g) && !f.setAside[g.ID]
}

// hasAllKeyspaces reports whether groups includes every keyspace of the cluster that is in use.
func (f *grouper) hasAllKeyspaces(groups []*protocol.GroupStatus) bool {
	all := f.st.KeyspaceTotals.Count - int64(len(f.setAside))
	keyspaces := slices.DeleteFunc(slices.Clone(groups), func(g *protocol.GroupStatus) bool {
		return !f.isInUse(g)
	})
	return len(keyspaces) > 0 && int64(len(keyspaces)) >= all
}

// phraseFor returns a phrase for groups, and how many things the phrase refers to. The phrase names
// the keyspaces and counts the rest, as in "keyspace a and 2 other groups". It omits the rest if
// all keyspaces of the cluster are among the groups.
//
// A keyspace that a restore has set aside is counted with the rest, as in the Overview. It is named
// only if no keyspace in use is among the groups.
func (f *grouper) phraseFor(groups []*protocol.GroupStatus) (text string, count int) {
	countsAsKeyspace := f.isKeyspace
	if slices.ContainsFunc(groups, f.isInUse) {
		countsAsKeyspace = f.isInUse
	}

	var names, others []string
	for _, g := range groups {
		if !countsAsKeyspace(g) {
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
