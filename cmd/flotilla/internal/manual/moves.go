package manual

import "strings"

// moveTable maps a page or a heading that is gone to the one that replaces it. Both are relative
// to docs/.
type moveTable map[string]string

// moves lists the pages and headings that have moved, and to which the programs, alerts and chart
// of the last release print links. testdata/released.txt lists what that release prints.
var moves = moveTable{
	"reference/upgrades.md":                 "reference/changelog.md",
	"troubleshooting.md#keyspace_mismatch":  "reference/changelog.md#before-you-leave-09",
	"troubleshooting.md#quotas_exceed_disk": "troubleshooting.md#disk_filling",
}

// follow returns the section that a link leads to, or nil if there is none. A link has the form of
// Section.Link, such as "docs/troubleshooting.md#node_down", and root is its prefix "docs/". A link
// without an anchor leads to the first section of its page. A link to a place that has moved leads
// to the new place.
func (m *Manual) follow(link string) *Section {
	if to, moved := moves[strings.TrimPrefix(link, root)]; moved {
		return m.follow(root + to)
	}
	page, anchor, _ := strings.Cut(link, "#")
	// The heading may have moved with its page.
	if to, moved := moves[strings.TrimPrefix(page, root)]; moved {
		newPage, _, _ := strings.Cut(to, "#")
		return m.follow(root + newPage + "#" + anchor)
	}
	for _, s := range m.sections(page) {
		if s.Link == link || anchor == "" {
			return s
		}
	}
	return nil
}
