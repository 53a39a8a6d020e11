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

	"reference/recovery.md#what-answers-is-not-given-up":                 "reference/recovery.md#a-reachable-node-is-never-declared-lost",
	"reference/recovery.md#what-was-given-up-can-go-on-serving":          "reference/recovery.md#nodes-that-were-declared-lost-can-keep-serving",
	"reference/recovery.md#keyspaces-that-have-lost-their-name":          "reference/recovery.md#replaced-and-deleted-keyspaces-in-a-recovery",
	"reference/recovery.md#what-a-recovery-passes-over":                  "reference/recovery.md#replicas-that-a-recovery-sets-aside",
	"reference/recovery.md#a-bug-that-one-keyspace-meets":                "reference/recovery.md#a-panic-in-one-keyspace",
	"reference/backup.md#lives":                                          "reference/backup.md#timelines",
	"reference/backup.md#where-it-is-installed":                          "reference/backup.md#variables-and-directories-by-installation",
	"reference/backup.md#snapshots-over-a-long-path":                     "reference/backup.md#saving-snapshots-across-regions",
	"reference/set-aside.md#the-prices":                                  "reference/set-aside.md#costs-and-risks",
	"reference/follow.md#the-way-back":                                   "reference/follow.md#failing-back",
	"reference/performance.md#checking-a-change":                         internalsPage,
	"reference/library.md#what-apply-gets":                               "reference/library.md#module-and-packages",
	"reference/library.md#who-owns-what":                                 "reference/library.md#module-and-packages",
	"reference/library.md#one-machine-for-each-group":                    "reference/library.md#optional-methods",
	"reference/interfaces.md#commands-that-give-something-up":            "reference/interfaces.md#commands-that-scripts-must-confirm",
	"renewal.md#change-a-key":                                            "renewal.md#replace-a-private-key",
	"standby.md#go-back":                                                 "standby.md#fail-back",
	"reference/apply.md#a-keyspace-that-had-data":                        "reference/apply.md#creating-a-keyspace-whose-data-can-be-restored",
	"reference/from-hashicorp-raft.md#what-takes-the-place-of-what":      "reference/from-hashicorp-raft.md#equivalent-calls",
	"reference/known-gaps.md#start-empty-on-a-good-volume":               "reference/known-gaps.md#start-empty-can-set-aside-an-intact-volume",
	"reference/known-gaps.md#start-empty-with-a-time-of-day":             "reference/known-gaps.md#start-empty-can-mistake-a-list-for-one-label",
	"reference/known-gaps.md#large-requests-at-a-new-epoch":              "reference/known-gaps.md#large-requests-can-time-out-when-the-epoch-changes",
	"reference/known-gaps.md#a-bare-mount-point":                         "reference/backup.md#changing-the-settings",
	"reference/known-gaps.md#a-folder-shared-with-lost-nodes":            "reference/known-gaps.md#lost-or-duplicated-nodes-can-still-write-to-the-backup",
	"reference/known-gaps.md#restrictions-that-are-not-repeated":         "reference/recovery.md#if-the-backup-cannot-be-read",
	"reference/known-gaps.md#only-its-replicas-know-a-link":              "reference/known-gaps.md#a-recovery-or-restore-can-miss-the-state-of-a-link",
	"reference/known-gaps.md#a-lease-with-a-guessed-ttl":                 "reference/known-gaps.md#a-copied-lease-can-get-the-wrong-ttl",
	"reference/known-gaps.md#a-refused-switch-that-stops-the-copy":       "reference/known-gaps.md#a-refused-switch-can-stop-the-copy",
	"reference/known-gaps.md#a-standby-that-misses-a-reuse":              "reference/known-gaps.md#a-standby-can-miss-the-reuse-of-a-name",
	"reference/known-gaps.md#a-leader-that-hears-of-no-placement":        "reference/known-gaps.md#a-leader-cut-off-from-group-0-keeps-a-dead-voter",
	"reference/known-gaps.md#a-removal-that-ends-a-detour":               "reference/known-gaps.md#removing-a-node-can-end-a-detour",
	"reference/known-gaps.md#a-detour-over-a-narrow-path":                "reference/known-gaps.md#a-detour-can-stall-on-a-path-with-a-small-mtu",
	"reference/known-gaps.md#further-connections-on-a-long-path":         "reference/known-gaps.md#extra-connections-on-a-long-path-can-delay-requests",
	"reference/known-gaps.md#an-update-that-costs-the-quorum":            "reference/known-gaps.md#a-rolling-update-can-cost-the-quorum",
	"reference/known-gaps.md#replicas-that-a-forced-replacement-deletes": "reference/known-gaps.md#a-forced-replacement-can-delete-replicas",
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
