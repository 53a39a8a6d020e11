package causes

import (
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"flotilla/catalog"
	"flotilla/client/protocol"
	"flotilla/internal/status/findings"
	"flotilla/raft/wire"
)

// A list for people has up to maxListed names, in maxListBytes. Beyond that, their number
// says more.
const (
	maxListed    = 4
	maxListBytes = 48
)

// maxErrorBytes fills about two lines of a terminal.
const maxErrorBytes = 120

// sentence has a format for one thing, and one for several.
type sentence struct{ one, many string }

func (s sentence) about(things string, count int) string {
	if count == 1 {
		return fmt.Sprintf(s.one, things)
	}
	return fmt.Sprintf(s.many, things)
}

// describe completes the texts of d.
func (f *folder) describe(d *draft) {
	slices.Sort(d.nodes)
	if d.fault != nil && d.fault.says.one != "" && len(d.nodes) > 0 {
		d.Detail = d.quotedError()
		d.Text = d.fault.says.about(nodeList(d.nodes), len(d.nodes))
	} else {
		d.Text = f.shorten(d.Text)
		if d.reports > 1 {
			d.Text += fmt.Sprintf(" (and %d more like it)", d.reports-1)
		}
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

// quotedError returns what follows the colon in the text of the first finding, if it has one. A
// long error loses its outer parts, because the innermost says most.
func (d *draft) quotedError() string {
	_, quoted, _ := strings.Cut(d.Text, ": ")
	for len(quoted) > maxErrorBytes && strings.Contains(quoted, ": ") {
		_, quoted, _ = strings.Cut(quoted, ": ")
	}
	return quoted
}

// effectOf returns the end of the sentence about d, with the worst that it does to groups.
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

func (f *folder) hasAllKeyspaces(groups []*protocol.GroupStatus) bool {
	keyspaces := slices.DeleteFunc(slices.Clone(groups), func(g *protocol.GroupStatus) bool {
		return !f.isKeyspace(g)
	})
	return len(keyspaces) > 0 && int64(len(keyspaces)) >= f.st.KeyspaceTotals.Count
}

// tenants names groups as the keyspaces that they are, and returns how many things that names.
// Other groups are counted after them, unless every keyspace is among the groups, which
// says enough.
func (f *folder) tenants(groups []*protocol.GroupStatus) (text string, count int) {
	var names, others []string
	for _, g := range groups {
		if !f.isKeyspace(g) {
			others = append(others, g.ID.String())
		} else {
			count++
			if f.nameOf(g.ID) != "" {
				names = append(names, f.nameOf(g.ID))
			}
		}
	}

	slices.Sort(names)
	text = list("keyspace", names, count)
	switch {
	case count == 0:
		return list("group", others, len(others)), len(others)
	case len(others) == 0, f.hasAllKeyspaces(groups):
		return text, count
	}
	return text + " and " + Count(len(others), "other group"), len(groups)
}

// list returns "node 1" or "nodes 1, 2 and 3". If there are many, or names lacks some of the count,
// it returns "1,004 nodes".
func list(noun string, names []string, count int) string {
	switch {
	case !fits(names, count):
		return Count(count, noun)
	case count == 1:
		return noun + " " + names[0]
	}
	return noun + "s " + strings.Join(names[:count-1], ", ") + " and " + names[count-1]
}

func fits(names []string, count int) bool {
	return count > 0 &&
		len(names) == count &&
		(count == 1 || count <= maxListed && len(strings.Join(names, ", ")) <= maxListBytes)
}

// listWithExamples is like list, but follows a number with the first names.
func listWithExamples(noun string, names []string, count int) string {
	if fits(names, count) {
		return list(noun, names, count)
	}
	shown := 1
	for shown < len(names) && shown < maxListed-1 && fits(names[:shown+1], shown+1) {
		shown++
	}
	return fmt.Sprintf("%s (%s, ...)", Count(count, noun), strings.Join(names[:shown], ", "))
}

func nodeList(ids []wire.NodeID) string {
	names := make([]string, len(ids))
	for i, id := range ids {
		names[i] = id.String()
	}
	return listWithExamples("node", names, len(names))
}

// Number returns n with commas between its thousands.
func Number[N int | int64](n N) string {
	if n < 1000 {
		return fmt.Sprint(n)
	}
	return fmt.Sprintf("%s,%03d", Number(n/1000), n%1000)
}

// Count returns "1 node" or "1,004 nodes".
func Count[N int | int64](n N, noun string) string {
	return sentence{"%s", "%ss"}.about(Number(n)+" "+noun, int(n))
}

// These match the lists of survey.Names, and what survey.NameGroups makes of them.
var (
	nodesInText     = regexp.MustCompile(`\bnodes (\d+(?:, \d+)+)(?: and (\d+) more)?`)
	keyspacesInText = regexp.MustCompile(`\bkeyspaces ([\w.-]+(?:, [\w.-]+)+)(?: and (\d+) more)?`)
	groupsInText    = regexp.MustCompile(`\bgroups? (\d+(?: \([\w.-]+\))?(?:(?:, | and group )\d+(?: \([\w.-]+\))?)*)(?: and (\d+) more)?`)
	groupInList     = regexp.MustCompile(`(\d+)(?: \(([\w.-]+)\))?`)
	numbers         = regexp.MustCompile(`\d+`)
)

func withoutNumbers(text string) string { return numbers.ReplaceAllString(text, "") }

// shorten rewrites the lists in the text of a finding: long ones become numbers, and groups become
// keyspaces.
func (f *folder) shorten(text string) string {
	rewrite := func(pattern *regexp.Regexp, with func(listed string, more int) string) {
		text = pattern.ReplaceAllStringFunc(text, func(match string) string {
			m := pattern.FindStringSubmatch(match)
			more, _ := strconv.Atoi(m[2]) // 0 if it is absent
			return with(m[1], more)
		})
	}
	rewrite(nodesInText, func(listed string, more int) string {
		ids := strings.Split(listed, ", ")
		return listWithExamples("node", ids, len(ids)+more)
	})
	rewrite(keyspacesInText, func(listed string, more int) string {
		names, rest := strings.Split(listed, ", "), ""
		last := names[len(names)-1]
		if more == 0 &&
			!slices.ContainsFunc(f.st.Keyspaces, func(k protocol.KeyspaceStatus) bool { return k.Name == last }) {
			names, rest = names[:len(names)-1], ", "+last // the sentence goes on after a comma
		}
		return listWithExamples("keyspace", names, len(names)+more) + rest
	})
	rewrite(groupsInText, func(listed string, more int) string {
		var names, others []string
		for _, m := range groupInList.FindAllStringSubmatch(listed, -1) {
			if m[2] != "" {
				names = append(names, m[2])
			} else {
				others = append(others, m[1])
			}
		}

		switch {
		case more > 0: // the text does not say how many of them are keyspaces
			return Count(len(names)+len(others)+more, "group")
		case len(names) == 0:
			return listWithExamples("group", others, len(others))
		case len(others) == 0:
			return listWithExamples("keyspace", names, len(names))
		}
		return listWithExamples("keyspace", names, len(names)) + " and " +
			listWithExamples("group", others, len(others))
	})
	return text
}

// capitalize leaves a text alone that begins with anything but a letter of ASCII.
func capitalize(text string) string {
	if text != "" && 'a' <= text[0] && text[0] <= 'z' {
		return strings.ToUpper(text[:1]) + text[1:]
	}
	return text
}
