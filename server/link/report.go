package link

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"time"

	"flotilla"
	"flotilla/client/protocol"
	"flotilla/internal/format/linkwire"
	"flotilla/quictransport/peerrpc"
)

// Report is the status of a link. The copy first loads a snapshot of the source, and then replays
// its changes. In a switch the copy takes over from the source, and stops following.
//
// The link's work is done by a runner at the copy's leader, so the report is made there.
type Report struct {
	// Group and Name identify the copy, and Node is its leader.
	Group flotilla.GroupID
	Name  string
	Node  flotilla.NodeID
	// Link is the link as the copy has stored it in its replicated state.
	Link linkwire.Link
	// Copying is set while the copy is loading a snapshot of the source, or waits for one.
	// CopiedBytes is how much of the snapshot has arrived.
	Copying     bool
	CopiedBytes int64
	// ComparedKeys is the number of keys that have been compared with the source so far, if a
	// comparison is running. Otherwise it is 0.
	ComparedKeys int64
	// Revision is the copy's revision. SourceRevision is the highest revision that the source is
	// known to have had.
	Revision, SourceRevision int64
	// Lag is the age of the oldest write that the copy may lack. It grows while the source is
	// silent, and is 0 after a switch.
	Lag time.Duration
	// Contact is the time since the source last answered. If it has not answered this leader yet,
	// it is the time since this leadership began. It is 0 after a switch.
	Contact time.Duration
	// Confirmed is set once this leader has seen the copy catch up with the source. Until then Lag
	// is only a lower bound.
	Confirmed bool
	// Troubles are the link's current problems, the most severe first.
	Troubles []Problem
	// Warnings are what the surveys of the copy's voters have found: a voter that cannot use the
	// source, or members of the source that no URL leads to. They would matter only after a failure
	// or a change of leader, so the link may work well despite them.
	Warnings []Problem `record:",optional"`
	// Unserved says that neither the copy nor its source takes writes, and that no switch of this
	// link is about to end that. Only the leader's own findings need it.
	Unserved bool `record:"-"`
}

// reportService routes a request for a report to the runner at the copy's leader.
var reportService = newLeaderService[peerrpc.None, Report]("link.report")

// Report asks the leader of a keyspace for the report on its link. Without a link, the error is
// ErrNoLink.
func (m *Manager) Report(ctx context.Context, id flotilla.GroupID) (Report, error) {
	return reportService.call(ctx, m, id, peerrpc.None{})
}

// Reports describes the links of the keyspaces that this node leads, sorted by name. It does
// no I/O.
func (m *Manager) Reports() []Report {
	m.mu.Lock()
	runners := slices.Collect(maps.Values(m.runners))
	m.mu.Unlock()
	return reportsOf(runners)
}

// reportsAmong is Reports for the given keyspaces.
func (m *Manager) reportsAmong(keyspaces []protocol.KeyspaceStatus) []Report {
	var runners []*runner
	m.mu.Lock()
	for i := range keyspaces {
		if r := m.runners[keyspaces[i].Group]; r != nil {
			runners = append(runners, r)
		}
	}
	m.mu.Unlock()
	return reportsOf(runners)
}

// reportsOf describes the links of runners, sorted by name.
func reportsOf(runners []*runner) (list []Report) {
	for _, r := range runners {
		// A paused runner measures no lag, and has something to say only if it cannot lift a fence.
		if r.paused && !r.problemSet.any() {
			continue
		}
		if report := r.report(); report.Name != "" && report.Link.State != linkwire.None {
			list = append(list, report)
		}
	}
	slices.SortFunc(list, func(a, b Report) int { return cmp.Compare(a.Name, b.Name) })
	return list
}

func (r *runner) serveReport(context.Context, peerrpc.None) (Report, error) {
	return r.report(), nil
}

// report returns the current status of r's link.
func (r *runner) report() Report {
	report := Report{
		Group:    r.id,
		Name:     r.name(),
		Node:     r.m.host.NodeID(),
		Link:     r.link(),
		Revision: r.revision(),
		Troubles: r.problemsToReport(),
	}
	report.Copying = r.copying.active.Load() || report.Link.State == linkwire.Copying
	report.CopiedBytes = r.copying.bytes.Load()
	report.ComparedKeys = r.comparing.keys.Load()
	report.Warnings = r.surveys.lastingWarnings()
	now := time.Now()
	if report.Link.Follows() {
		report.Lag, report.SourceRevision, report.Confirmed = r.lag.read(now, report.Revision)
		report.Contact = r.lag.sinceContact(now)
		report.Unserved = report.Link.State != linkwire.Switching && r.sourceTakesNoWrites.Load()
	} else {
		// The keyspace has switched. Final is the last revision that it took from the source.
		report.SourceRevision = report.Link.Final
		report.Confirmed = true
	}
	return report
}
