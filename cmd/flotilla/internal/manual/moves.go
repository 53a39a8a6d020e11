package manual

import "strings"

// moveTable maps a page or a heading that is gone to the one that replaces it. Both are relative
// to docs/.
type moveTable map[string]string

// moves lists the pages and headings that have moved. Released programs, alerts and charts still
// print links to the old places, and those links must keep working. testdata/released.txt lists
// them.
var moves = moveTable{
	"ARCHITECTURE.md": "internals/architecture.md",
	"INTERFACES.md":   "reference/interfaces.md",
	"access.md":       "reference/access.md",
	"divergence.md":   "reference/recovery.md#replicas-that-differ",
	"format.md":       "internals/format.md",
	"keyspaces.md":    "reference/keyspaces.md",
	"limits.md":       "reference/limits.md",
	"operations.md":   "README.md",
	"performance.md":  "reference/performance.md",
	"placement.md":    "reference/placement.md",
	"promises.md":     "internals/promises.md",
	"recovery.md":     "reference/recovery.md",
	"status.md":       "reference/status.md",
	"track-record.md": "internals/verification.md",
	"verification.md": "internals/verification.md",

	"upstream/quic-go-credit.md":           "internals/adr/0001-dependencies.md",
	"internals/upstream/quic-go-credit.md": "internals/adr/0001-dependencies.md",

	"reference/confirmations.md": "reference/interfaces.md#confirmations",
	"reference/debug-bundle.md":  "reference/diagnostics.md#the-debug-bundle",
	"reference/disk-space.md":    "reference/failures.md#full-disks",
	"reference/http.md":          "reference/node.md#http",
	"reference/network.md":       "reference/node.md#network",
	"reference/upgrades.md":      "reference/changelog.md",

	"reference/limits.md#known-gaps":           "reference/known-gaps.md",
	"reference/recovery.md#a-majority-is-gone": "disasters.md",
	"troubleshooting.md#keyspace_mismatch":     "reference/changelog.md#before-you-leave-09",
	"upgrading.md#versions":                    "reference/changelog.md#versions",

	"migrate-from-etcd.md#etcds-flags":              "reference/keyspaces.md#etcds-flags",
	"migrate-from-etcd.md#move-the-address-instead": "reference/follow.md#move-the-address-instead",
	"regions.md#save-snapshots-near-the-leaders":    "reference/backup.md#snapshots-over-a-long-path",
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
