package survey

import (
	"cmp"
	"math"
	"slices"

	"flotilla/client/protocol"
	"flotilla/internal/admin/status/advice"
	"flotilla/internal/admin/status/findings"
	"flotilla/internal/admin/status/serving"
	"flotilla/internal/format/stage"
	"flotilla/internal/util/phrase"
	"flotilla/raft/wire"
)

// nearlyFull is the share of its quota from which a keyspace gets a warning. The alert rules and
// the status page use the same threshold.
const nearlyFull = 0.8

// mergeKeyspaces fills in the keyspaces of m.view, which is the status of the whole cluster. Its
// input is m.reports, the status that each node has reported of itself. The groups of m.view must
// be merged already.
//
// The list of keyspaces comes from the node with the newest catalog, among those that list any.
// That is the node that has applied the most of group 0 (MetadataGroup). The other reports are
// matched to the list by group id, because a name may have been reused. Each keyspace gets one row,
// whose parts come from different places:
//
//   - The clients' watches and usage are the sums over all nodes.
//   - The figures of the contents, such as size and revision, come from the best replica. That is
//     the leader, or else the one with the highest revision. Measured says that a report has such
//     figures.
//   - The state is that of the keyspace's group, such as ok or leaderless. In a node's report, a
//     keyspace's State is empty unless the keyspace refuses writes, and then gives the reason.
//     noteRefusal replaces the group's state with that reason.
func (m *merger) mergeKeyspaces() {
	newest := m.newestWithKeyspaces()
	if newest == nil {
		return
	}

	// Begin with a row for each keyspace whose group is in the view.
	var list []protocol.KeyspaceStatus
	rowOf := make(map[wire.GroupID]int, len(newest.Keyspaces))
	for _, k := range newest.Keyspaces {
		if g := groupIn(m.view, k.Group); g != &noSuchGroup {
			rowOf[k.Group] = len(list)
			list = append(list, protocol.KeyspaceStatus{
				Name:  k.Name,
				Group: k.Group,
				State: g.State,
			})
		}
	}

	// reported has, for each row, the state that came with its figures.
	reported := make([]string, len(list))
	sources := make([]rowSources, len(list))
	for _, id := range m.reporters {
		for _, k := range m.reports[id].Keyspaces {
			i, listed := rowOf[k.Group]
			if !listed {
				continue
			}
			row := &list[i]
			leads := groupIn(m.view, k.Group).Leader == id
			addUsage(row, &k)
			if k.State == protocol.GroupDisksFull {
				sources[i].disksFull = true
			}
			// A deposed leader may still report a backup, so the current leader's report wins.
			if k.Backup != nil && (row.Backup == nil || leads) {
				row.Backup = k.Backup
			}
			// The leader's figures are preferred, because a replica that catches up counts old
			// writes as new ones in its rate.
			if k.Measured && !sources[i].fromLeader && (leads || k.Revision > row.Revision) {
				reported[i] = k.State
				takeFigures(row, k)
				sources[i].fromLeader = leads
			}
		}
	}

	for i := range list {
		if reported[i] == "" && sources[i].disksFull {
			reported[i] = protocol.GroupDisksFull
		}
		m.noteRefusal(&list[i], reported[i])
		g, _ := m.catalog.FindGroup(list[i].Group)
		serving.NoteStage(&list[i], &g)
	}
	m.view.Keyspaces, m.view.KeyspaceTotals = list, Totals(list)
	// A report lists only as many keyspaces as fit into it, but its Count includes all. Add those
	// that it has left out.
	m.view.KeyspaceTotals.Count += max(newest.KeyspaceTotals.Count-int64(len(newest.Keyspaces)), 0)
}

// stageOf returns the stage of the keyspace id, which the reports call name. The catalog knows it,
// unless that is older than those, or empty.
func (m *merger) stageOf(id wire.GroupID, name string) stage.Stage {
	if m.catalog.NameOf(id) == name {
		return m.catalog.StageOf(id)
	}
	guessed, _ := stage.Guess(name, id)
	return guessed
}

// rowSources records what the reports have contributed to one keyspace's row.
type rowSources struct {
	// fromLeader says that the row has the leader's figures.
	fromLeader bool
	// disksFull says that some node has reported full disks. Any node's report counts, because in
	// an idle cluster only the nodes that lack space know of it.
	disksFull bool
}

// newestWithKeyspaces returns the report with the newest catalog among those that list any
// keyspace, or nil if none does.
func (m *merger) newestWithKeyspaces() (newest *protocol.Status) {
	for _, id := range m.reporters {
		r := m.reports[id]
		if len(r.Keyspaces) > 0 &&
			groupIn(r, wire.MetadataGroup).Applied >= groupIn(newest, wire.MetadataGroup).Applied {
			newest = r
		}
	}
	return newest
}

// addUsage adds the watches and the usage that one node reports in k to the sums in row.
func addUsage(row, k *protocol.KeyspaceStatus) {
	row.Watches += k.Watches
	row.Usage.Connections += k.Usage.Connections
	row.Usage.Recent.Add(k.Usage.Recent)
	row.Usage.Refused.Add(k.Usage.Refused)
}

// takeFigures replaces row by the report k, except for the fields that are merged from all nodes.
func takeFigures(row *protocol.KeyspaceStatus, k protocol.KeyspaceStatus) {
	k.State = row.State
	k.Watches = row.Watches
	k.Usage = row.Usage
	k.Backup = row.Backup
	*row = k
}

// noteRefusal sets k.State to reason, which says why the keyspace refuses writes, or is empty if it
// accepts them. A keyspace without a leader keeps the state that says so.
//
// A keyspace is fenced if another keyspace has taken over from it. It is added to m.fenced
// even if it has no leader, so that the finding keyspace_fenced still lists it.
func (m *merger) noteRefusal(k *protocol.KeyspaceStatus, reason string) {
	if reason != "" && serving.HasLeader(k.State) {
		k.State = reason
	}
	if reason == protocol.GroupFenced {
		m.fenced = append(m.fenced, advice.Keyspace{Name: k.Name, Link: k.Link})
	}
}

// checkKeyspaces adds the findings about keyspaces that are full, nearly full or fenced. All are
// warnings, because such a keyspace is not a fault of the cluster, and must not delay a rolling
// restart.
func (m *merger) checkKeyspaces() {
	var full, filling []advice.Keyspace
	for _, k := range m.view.Keyspaces {
		// The reports do not show a suspension, by which an unfinished restore is known.
		if m.catalog.IsSuspended(k.Group) {
			k.State = protocol.GroupSuspended
		}
		if serving.IsSetAside(k) {
			continue
		}
		if serving.IsFull(k) {
			full = append(full, advice.Keyspace{Name: k.Name, Link: k.Link})
		} else if QuotaUsed(k) >= nearlyFull {
			filling = append(filling, advice.Keyspace{Name: k.Name, Link: k.Link})
		}
	}
	m.addAbout(full, findings.KeyspaceFull, "the quota is used up, so puts are refused in %s", serving.Full.Next)
	m.addAbout(filling, findings.KeyspaceFilling, "80%% of the quota or more is used in %s", serving.FreeQuota)
	m.addAbout(m.fenced, findings.KeyspaceFenced, "fenced by a switch, and refusing writes: %s", serving.Fenced.Next)
	m.adviseStandby()
}

// addAbout adds a finding about keyspaces for each next step that they need. The argument of format
// is the list of keyspaces, and own is the step for those that are no part of a standby.
func (m *merger) addAbout(keyspaces []advice.Keyspace, kind *findings.Kind, format string, own phrase.Step) {
	for _, share := range advice.Split(m.catalog.Standby(), kind, own, keyspaces) {
		m.addFinding(kind, phrase.Of(format, phrase.Keyspaces(share.Names)), share.Next)
	}
}

// adviseStandby revises what the nodes of a standby have reported. None of them need know the links
// of all keyspaces, on which the next steps depend.
func (m *merger) adviseStandby() {
	if m.catalog.Standby().IsZero() {
		return
	}
	others := slices.DeleteFunc(m.view.Findings, advice.IsSuspension)
	m.view.Findings = append(advice.KeepMostUrgent(others), advice.Suspensions(m.catalog, m.view.Keyspaces)...)
}

// Totals sums up keyspaces.
func Totals(list []protocol.KeyspaceStatus) protocol.KeyspaceTotals {
	t := protocol.KeyspaceTotals{Count: int64(len(list))}
	for _, k := range list {
		t.SizeBytes += k.SizeBytes
		t.WritesPerSecond += k.WritesPerSecond
		t.Watches += k.Watches
		if k.Alarm != "" {
			t.Alarms++
		}
	}
	// Round to one decimal.
	t.WritesPerSecond = math.Round(10*t.WritesPerSecond) / 10
	return t
}

// QuotaUsed returns the share of its quota that k uses, or 0 if that is unknown.
func QuotaUsed(k protocol.KeyspaceStatus) float64 {
	if k.QuotaBytes <= 0 {
		return 0
	}
	return float64(k.SizeBytes) / float64(k.QuotaBytes)
}

// Busiest returns up to limit keyspaces, the busiest first. They are ordered by the cost of their
// requests, then by their watches, and then by their size.
func Busiest(list []protocol.KeyspaceStatus, limit int) []protocol.KeyspaceStatus {
	return slices.SortedFunc(slices.Values(list), busier)[:min(len(list), limit)]
}

// TroubledFirst is like Busiest, but begins with the keyspaces that need attention.
func TroubledFirst(list []protocol.KeyspaceStatus, limit int) []protocol.KeyspaceStatus {
	return slices.SortedFunc(slices.Values(list), func(a, b protocol.KeyspaceStatus) int {
		return cmp.Or(severity(b)-severity(a), busier(a, b))
	})[:min(len(list), limit)]
}

func busier(a, b protocol.KeyspaceStatus) int {
	return cmp.Or(cmp.Compare(recentCost(&b), recentCost(&a)), cmp.Compare(b.Watches, a.Watches),
		cmp.Compare(b.SizeBytes, a.SizeBytes), cmp.Compare(a.Name, b.Name))
}

// severity returns how urgently k needs attention:
//   - 4: its group has no quorum, or is stuck.
//   - 3: it refuses writes because of its quota, an alarm or full disks, or its link to a source
//     has problems.
//   - 2: it is nearly full, has recently refused requests, or its backup fails.
//   - 1: its group is in some other abnormal state. Suspended and fenced count as normal.
//   - 0: it needs no attention.
func severity(k protocol.KeyspaceStatus) int {
	switch obstacle := serving.Check(k); {
	case obstacle == serving.NoQuorum, obstacle == serving.Stuck:
		return 4
	case serving.IsFull(k), obstacle == serving.Alarmed, obstacle == serving.DisksFull,
		k.Link != nil && len(k.Link.Problems) > 0:
		return 3
	case QuotaUsed(k) >= nearlyFull, k.Usage.Recent.Refusals > 0, k.Backup != nil && k.Backup.Error != "":
		return 2
	case k.State != protocol.GroupOK && k.State != protocol.GroupSuspended && k.State != protocol.GroupFenced:
		return 1
	}
	return 0
}
