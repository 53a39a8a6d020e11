package server

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"path"
	"slices"
	"strings"
	"time"

	"flotilla"
	"flotilla/catalog"
	"flotilla/client/protocol"
	"flotilla/internal/admin/ops"
	"flotilla/internal/replica/kept"
	"flotilla/internal/status/findings"
	"flotilla/internal/status/findings/emit"
	"flotilla/internal/util/phrase"
)

// asideTimeout bounds how long a report waits for the list of folders, because a node whose disk
// hangs must still report its status.
const asideTimeout = 250 * time.Millisecond

// asideFindings returns the one finding about the folders that this node has set aside, or none.
func (n node) asideFindings(health *flotilla.Health, freeBytes int64) []protocol.Finding {
	ctx, cancel := context.WithTimeout(context.Background(), asideTimeout)
	defer cancel()
	items, err := n.host.ListAside(ctx)
	if errors.Is(err, kept.ErrSlow) {
		err = nil // the findings about the disk cover that
	}
	r := asideReport{view: n.host.View(), rebuilding: len(health.Rebuilding) > 0, freeBytes: freeBytes}
	return r.findings(items, err)
}

// asideReport has what the finding data_set_aside needs to know besides the folders.
type asideReport struct {
	view       *catalog.View
	rebuilding bool
	// freeBytes is negative if it is unknown.
	freeBytes int64
}

// findings judges the folders among items. listErr says why there may be more.
func (r asideReport) findings(items []flotilla.Aside, listErr error) []protocol.Finding {
	self := r.view.Identity.NodeID
	folders := slices.DeleteFunc(items, func(a flotilla.Aside) bool { return a.Kind != ops.AsideFolder })
	if len(folders) == 0 && listErr == nil {
		return nil
	}
	if len(folders) == 0 {
		return []protocol.Finding{emit.OnNode(self, findings.DataSetAside,
			phrase.Of("node %d cannot list what it may have set aside: %v", self, phrase.Detail(listErr)),
			phrase.Next("check_disk", "check that disk, and the owner of the data directory"))}
	}

	var bytes int64
	var paths, unread []string
	for _, f := range folders {
		bytes += f.Bytes
		paths = append(paths, f.Path)
		if f.Problem != "" {
			unread = append(unread, f.Path)
		}
	}
	// The text is cut at its end if it is too long, so the most important parts come first.
	parts := []phrase.Phrase{
		phrase.Of("node %d has set %s aside in %s", self, phrase.Size(bytes), phrase.List("folder", paths)),
	}
	blocksRebuild := r.blocksRebuild(bytes)
	if blocksRebuild {
		parts = append(parts, phrase.Words("its rebuild may not finish without that disk space"))
	}
	groups := worstOfEach(folders)
	var plain []flotilla.AsideGroup
	for _, g := range groups {
		plain = append(plain, g.AsideGroup)
	}
	parts = append(parts, kept.Explain(plain)...)
	if len(unread) > 0 {
		parts = append(parts, phrase.Of("the cluster may lack what is unread in %s", phrase.List("folder", unread)))
	}

	isLastCopy := len(groups) > 0 && kept.CompareStandings(groups[0].Standing, ops.StandingNoReplica) <= 0
	kind := findings.DataSetAside.FaultIf(isLastCopy || blocksRebuild)
	return []protocol.Finding{emit.OnNode(self, kind, phrase.Join(parts, "; "), r.next(folders, groups, blocksRebuild))}
}

// blocksRebuild reports whether the node's rebuild may lack the space that its folders take. A
// rebuild needs their size twice, for a snapshot and the file that is made of it. The node also
// keeps a reserve, but a small folder is not the reason if that is lacking.
func (r asideReport) blocksRebuild(folderBytes int64) bool {
	const copies, smallFolderFactor = 2, 8
	reserve := min(lowDiskBytes, smallFolderFactor*folderBytes)
	return r.rebuilding && r.freeBytes >= 0 && r.freeBytes < copies*folderBytes+reserve
}

// keptGroup is a group, and the path of a folder that has it.
type keptGroup struct {
	flotilla.AsideGroup
	folder string
}

// worstOfEach returns each group of the folders once, with its worst standing. The worst groups
// come first, and the keyspaces among them before the others.
func worstOfEach(folders []flotilla.Aside) []keptGroup {
	// Of equal standings, take that of the newest folder.
	slices.SortStableFunc(folders, func(a, b flotilla.Aside) int { return b.Time().Compare(a.Time()) })
	worst := map[flotilla.AsideGroup]keptGroup{}
	for _, f := range folders {
		for _, g := range f.Groups {
			key := flotilla.AsideGroup{ID: g.ID, Keyspace: g.Keyspace}
			if other, found := worst[key]; !found || kept.CompareStandings(g.Standing, other.Standing) < 0 {
				worst[key] = keptGroup{g, f.Path}
			}
		}
	}
	rank := func(g keptGroup) int {
		if g.Keyspace == "" {
			return 1
		}
		return 0
	}
	return slices.SortedFunc(maps.Values(worst), func(a, b keptGroup) int {
		return cmp.Or(
			kept.CompareStandings(a.Standing, b.Standing),
			cmp.Compare(rank(a), rank(b)),
			cmp.Compare(a.ID, b.ID),
			cmp.Compare(a.Keyspace, b.Keyspace),
		)
	})
}

// next returns the commands that bring the worst of groups back as a new keyspace. It names no
// command that destroys anything.
func (r asideReport) next(folders []flotilla.Aside, groups []keptGroup, blocksRebuild bool) phrase.Step {
	self := r.view.Identity.NodeID
	worst := keptGroup{folder: folders[0].Path}
	if len(groups) > 0 {
		worst = groups[0]
	}
	label := fmt.Sprintf("aside-%d-%s", self, path.Base(worst.folder))
	end := "the folder stays until you discard it"
	if blocksRebuild {
		end = "to make space, enlarge the disk, or discard the folder once it is saved"
	}

	if worst.Keyspace == "" {
		return phrase.Next("save_files", fmt.Sprintf(
			"`flotilla aside save %s %s --node %d --files` copies a folder to this machine; %s",
			worst.folder, label, self, end), label)
	}
	copyName := freeName(r.view, kept.TenantName(worst.AsideGroup), label)
	commands := fmt.Sprintf(
		"to get at the keys, run `flotilla aside save %[1]s %[2]s.snap --node %[3]d` and "+
			"`flotilla keyspace restore %[4]s --from %[2]s.snap --as %[5]s`; ",
		worst.folder, label, self, worst.Keyspace, copyName)
	repeat := repeatAdvice(otherKeyspaces(folders, worst), protocol.MaxTextBytes-len(commands)-len(end))
	return phrase.Next("save_and_restore", commands+repeat+end, worst.Keyspace, copyName)
}

// otherKeyspaces returns the keyspaces that share the folder of g, the worst first.
func otherKeyspaces(folders []flotilla.Aside, g keptGroup) (names []string) {
	i := slices.IndexFunc(folders, func(f flotilla.Aside) bool { return f.Path == g.folder })
	for _, other := range worstOfEach(folders[i : i+1]) {
		if other.Keyspace != "" && other.Keyspace != g.Keyspace {
			names = append(names, other.Keyspace)
		}
	}
	return names
}

// repeatAdvice says to restore the other keyspaces too. It names the first few, as far as they fit
// into maxBytes.
func repeatAdvice(others []string, maxBytes int) string {
	const maxNames, repeat = 5, "repeat the second command, with another --as, for "
	if len(others) == 0 {
		return ""
	}
	for n := min(len(others), maxNames); n > 0; n-- {
		text := repeat + strings.Join(others[:n], ", ")
		if n < len(others) {
			text += fmt.Sprintf(" and %d more", len(others)-n)
		}
		text += "; "
		if len(text) <= maxBytes {
			return text
		}
	}
	return repeat + "the folder's other keyspaces; "
}

// freeName returns a valid name that begins like name, has label in it, and that no keyspace has.
func freeName(view *catalog.View, name, label string) string {
	const maxNameBytes = 63
	for n, suffix := 2, "-"+label; ; n++ {
		candidate := name[:min(len(name), maxNameBytes-len(suffix))] + suffix
		if _, taken := view.NameHolder(candidate); !taken {
			return candidate
		}
		suffix = fmt.Sprintf("-%s-%d", label, n)
	}
}
