package manual

import (
	"path"
	"strings"
)

// moveTable maps a folder, a page or a heading that is gone to what replaces it. Both are relative
// to docs/. An entry has one of these forms:
//
//	"old.md#heading": "new.md#heading"  a heading; the target may also be a whole page
//	"old.md":         "new.md"          a page; a link keeps its anchor
//	"old/":           "new.md"          everything in a folder that has no entry of its own
//
// A target must exist in the manual. For text that has left docs/, it is internalsPage. If a
// heading was renamed in a page that has moved, its entry is under the page's new name, because a
// browser arrives there with the old anchor.
type moveTable map[string]string

// internalsPage lists where in the repository the pages are that have left the manual.
const internalsPage = "reference/internals.md"

// moves lists the pages and headings that have moved, and to which the programs, alerts and chart
// of the last release print links. testdata/released.txt lists what that release prints.
var moves = moveTable{
	"internals/":            internalsPage,
	"internals/promises.md": "reference/guarantees.md",

	"reference/guarantees.md#commands-that-meet":       "reference/guarantees.md#concurrent-commands",
	"reference/guarantees.md#promises":                 "reference/guarantees.md#guarantees",
	"reference/guarantees.md#running-a-promises-tests": internalsPage,
	"reference/guarantees.md#the-fence-of-epochs":      "reference/guarantees.md#the-epoch-fence",
	"reference/guarantees.md#what-all-promises-assume": "reference/guarantees.md#assumptions",

	"reference/upgrades.md":                 "reference/changelog.md",
	"troubleshooting.md#keyspace_mismatch":  "reference/changelog.md#before-you-leave-09",
	"troubleshooting.md#quotas_exceed_disk": "troubleshooting.md#disk_filling",
}

// ofFile returns what replaces the named page or other file, if that or its folder has moved.
// keepsAnchors reports that the file has an entry of its own, so its headings have moved with it.
func (t moveTable) ofFile(name string) (to string, keepsAnchors bool) {
	if to, moved := t[name]; moved {
		return to, true
	}
	for folder := path.Clean(name); folder != "." && folder != "/"; folder = path.Dir(folder) {
		if to, moved := t[folder+"/"]; moved {
			return to, false
		}
	}
	return "", false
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
	if to, keepsAnchors := moves.ofFile(strings.TrimPrefix(page, root)); keepsAnchors {
		newPage, _, _ := strings.Cut(to, "#")
		return m.follow(root + newPage + "#" + anchor)
	} else if to != "" {
		return m.follow(root + to)
	}
	for _, s := range m.sections(page) {
		if s.Link == link || anchor == "" {
			return s
		}
	}
	return nil
}
