package server

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"flotilla"
	"flotilla/catalog"
	"flotilla/client/protocol"
	"flotilla/internal/admin/ops"
	"flotilla/internal/admin/status/findings"
	"flotilla/internal/admin/status/findings/emit"
	"flotilla/internal/host/replica/kept"
	"flotilla/internal/inside"
	"flotilla/internal/util/phrase"
)

// asideTimeout bounds how long a report waits for the list of folders, because a node whose disk
// hangs must still report its status.
const asideTimeout = 250 * time.Millisecond

// asideFindings returns the one finding about the folders that this node has set aside, or none.
func (n node) asideFindings(health *flotilla.Health, freeBytes int64) []protocol.Finding {
	ctx, cancel := context.WithTimeout(context.Background(), asideTimeout)
	defer cancel()
	items, err := inside.Host(n.host).ListAside(ctx)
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
func (r asideReport) findings(items []ops.Aside, listErr error) []protocol.Finding {
	self := r.view.Identity.NodeID
	folders := slices.DeleteFunc(items, func(a ops.Aside) bool { return a.Kind != ops.AsideFolder })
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
	var plain []ops.AsideGroup
	for _, g := range groups {
		plain = append(plain, g.AsideGroup)
	}
	// The headline has only the worst status, since the next step is for that one.
	clauses := kept.Explain(plain)
	headline := slices.Concat(parts, clauses[:min(1, len(clauses))])
	parts = append(parts, clauses...)
	if len(unread) > 0 {
		clause := phrase.Of("the cluster may lack what is unread in %s", phrase.List("folder", unread))
		headline, parts = append(headline, clause), append(parts, clause)
	}
	text := phrase.Join(parts, "; ")
	text.Short = phrase.Join(headline, "; ").Short

	isLastCopy := len(groups) > 0 && kept.CompareStatuses(groups[0].Status, ops.AsideNoReplica) <= 0
	kind := findings.DataSetAside.FaultIf(isLastCopy || blocksRebuild)
	return []protocol.Finding{emit.OnNode(self, kind, text, r.next(folders, groups, blocksRebuild))}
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
	ops.AsideGroup
	folder string
}

// worstOfEach returns each group of the folders once, with its worst status. The worst groups
// come first, and the keyspaces among them before the others.
func worstOfEach(folders []ops.Aside) []keptGroup {
	// Of equal standings, take that of the newest folder.
	slices.SortStableFunc(folders, func(a, b ops.Aside) int { return b.Time().Compare(a.Time()) })
	worst := map[ops.AsideGroup]keptGroup{}
	for _, f := range folders {
		for _, g := range f.Groups {
			key := ops.AsideGroup{ID: g.ID, Keyspace: g.Keyspace}
			if other, found := worst[key]; !found || kept.CompareStatuses(g.Status, other.Status) < 0 {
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
			kept.CompareStatuses(a.Status, b.Status),
			cmp.Compare(rank(a), rank(b)),
			cmp.Compare(a.ID, b.ID),
			cmp.Compare(a.Keyspace, b.Keyspace),
		)
	})
}
