package keyspaces

import (
	"maps"
	"slices"
	"time"

	"flotilla"
	"flotilla/catalog"
	"flotilla/client/protocol"
	"flotilla/internal/admin/status/findings"
	"flotilla/internal/admin/status/findings/emit"
	"flotilla/internal/admin/status/serving"
	"flotilla/internal/util/phrase"
	"flotilla/raft/voters"
	"flotilla/server/internal/headroom"
)

// This file reports a shortage of disk space, in the status and in the log. It refuses no
// write itself.
//
// A survey is one round of asking all nodes for their disk space (diskspace.go). Each node
// answers with a diskReport, which has its headroom: the disk space that keyspaces may still
// use. A large keyspace may use less of that than a small one (headroomFor). A keyspace may not
// grow if some voter has no headroom for it, and no majority of its voters is known to have
// some. Its puts and lease grants are then refused. A shortage is a time in which that holds
// for any keyspace.

const (
	// A node that has little space runs a survey every shortageInterval. The status ignores a
	// survey that is older than shortageAge.
	shortageInterval = time.Second
	shortageAge      = 3 * shortageInterval
	// The end of a shortage is logged only when every keyspace has been allowed to grow for
	// shortageEndsAfter. Free space fluctuates near the threshold, and each fluctuation should not
	// be logged.
	shortageEndsAfter = 10 * time.Second
	// namedLargest is how many of the largest keyspaces a finding names.
	namedLargest = 3
)

// Findings returns the problems of the keyspaces at this node, for the status. It does not block.
func (n *Node) Findings() []protocol.Finding {
	return slices.Concat(
		n.shortageFindings(),
		n.guardFindings(),
		n.memoryFindings(),
		n.lifecycle.replacedFindings(),
		n.lifecycle.sealFindings(),
		n.compactor.findings(),
		headroom.Findings(n.userLimit()),
	)
}

// refusedGrowth returns the names of the keyspaces that may not grow, according to the last survey.
// It also returns the reports of those of their voters that are short of space. The caller must not
// change the results.
func (n *Node) refusedGrowth() (refused map[flotilla.GroupID]string, short map[flotilla.NodeID]diskReport) {
	disk := &n.diskSpace
	disk.mu.Lock()
	reports, at := disk.reports, disk.surveyedAt
	disk.mu.Unlock()
	// There is nothing to report if the survey is outdated, or if no node lacks space.
	if time.Since(at) > shortageAge ||
		!slices.ContainsFunc(slices.Collect(maps.Values(reports)), diskReport.lacksSpace) {
		return nil, nil
	}

	view := n.host.View()
	// Reuse the last result if neither the catalog nor the survey has changed.
	if last := disk.lastShortage.Load(); last != nil && last.view == view && last.surveyedAt.Equal(at) {
		return last.refused, last.short
	}

	refused, short = findRefusals(view, reports)
	disk.lastShortage.Store(&shortage{view: view, surveyedAt: at, refused: refused, short: short})
	return refused, short
}

// findRefusals computes the results of refusedGrowth from a catalog and the reports of a survey.
func findRefusals(
	view *catalog.View,
	reports map[flotilla.NodeID]diskReport,
) (refused map[flotilla.GroupID]string, short map[flotilla.NodeID]diskReport) {
	refused = map[flotilla.GroupID]string{}
	short = map[flotilla.NodeID]diskReport{}
	for _, k := range view.Keyspaces() {
		entry, _ := view.FindGroup(k.Group)
		if quorumHasSpace(reports, k.Group, entry.Members.Voters, func(headroom int64) bool { return headroom > 0 }) {
			continue
		}
		// Report a shortage only if a majority of the voters has answered the survey. This node
		// gets no answers if it is cut off. It also gets none if its disk is too full to store the
		// cluster's new epoch, because peers refuse a node with an old epoch. It then knows only
		// its own space, and leaves the report to the others.
		if !majorityAnswered(reports, entry.Members.Voters) {
			continue
		}
		refused[k.Group] = k.Name
		for _, id := range entry.Members.Voters {
			if report, known := reports[id]; known && report.headroomFor(k.Group) <= 0 {
				short[id] = report
			}
		}
	}
	return refused, short
}

// shortage is the result of refusedGrowth for one catalog and one survey. It is cached, because a
// status report needs it twice: for its figures and for its findings.
type shortage struct {
	view       *catalog.View
	surveyedAt time.Time
	refused    map[flotilla.GroupID]string
	short      map[flotilla.NodeID]diskReport
}

// shortageFindings returns the finding growth_refused while some keyspace may not grow, and
// otherwise nil.
func (n *Node) shortageFindings() []protocol.Finding {
	refused, short := n.refusedGrowth()
	if len(refused) == 0 {
		return nil
	}

	names := map[flotilla.GroupID]string{}
	for _, k := range n.host.View().Keyspaces() {
		names[k.Group] = k.Name
	}

	// Find the largest keyspaces on the nodes that are short of space.
	sizes := map[flotilla.GroupID]int64{}
	for _, report := range short {
		for g, size := range report.sizes {
			if names[g] != "" {
				sizes[g] = max(sizes[g], size)
			}
		}
	}

	var largestNames []string
	for _, g := range largest(sizes, namedLargest) {
		largestNames = append(largestNames, names[g])
	}

	// The text has no numbers, so that all nodes produce the same text and the status shows it only
	// once. The list of refused keyspaces comes last, because a long text may be cut off.
	text := phrase.Of("disks are nearly full on %s", phrase.Nodes(slices.Collect(maps.Keys(short))))
	if largestNames != nil {
		text = phrase.Of("%s (largest there: %s)", text, phrase.Keyspaces(largestNames))
	}
	refusing := phrase.Keyspaces(slices.Collect(maps.Values(refused)))
	text = phrase.Of("%s: puts and grants are refused in %s", text, refusing)
	return []protocol.Finding{emit.Finding(findings.GrowthRefused, text, serving.DisksFull.Next)}
}

// majorityAnswered reports whether reports has an answer from a majority of the nodes ids.
func majorityAnswered(reports map[flotilla.NodeID]diskReport, ids []flotilla.NodeID) bool {
	return voters.Count(ids, func(id flotilla.NodeID) voters.Facts {
		_, answered := reports[id]
		return voters.Facts{Down: !answered}
	}).HasQuorum()
}

// watchShortage returns a function that is to be called every shortageInterval. The function logs
// the beginning and the end of a shortage. It also starts surveys, so that Findings has a recent
// one even when no write asks for disk space.
func (disk *diskSpace) watchShortage() func() {
	var lastRefused time.Time // when growth was last found refused; zero outside a shortage
	return func() {
		if found := disk.node.shortageFindings(); found != nil {
			if lastRefused.IsZero() {
				disk.node.log.Warn("keyspaces may not grow", "cause", found[0].Text, "next", found[0].Next)
			}
			lastRefused = time.Now()
		} else if !lastRefused.IsZero() && time.Since(lastRefused) > shortageEndsAfter {
			disk.node.log.Info("keyspaces may grow again")
			lastRefused = time.Time{}
		}
		disk.mu.Lock()
		defer disk.mu.Unlock()
		// Keep surveying while this node is low on space, or a shortage has not ended.
		if (disk.low.Load() || !lastRefused.IsZero()) && time.Since(disk.surveyedAt) > surveyTTL {
			disk.beginSurvey()
		}
	}
}
