package ship

import (
	"context"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"flotilla"
	"flotilla/quictransport/peerrpc"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/local"
	"flotilla/server/backup/internal/progress"
	"flotilla/server/backup/internal/records"
)

// auditService tells a node what an audit found.
var auditService = peerrpc.NewService("backup.audit", peerrpc.Record[auditMessage](&local.Codec), peerrpc.Empty)

// auditMessage carries a batch of audit results to a node. If Wanted is set, it instead asks the
// coordinator for an audit. A node ignores a message from another series.
type auditMessage struct {
	Series  uint64
	Wanted  bool
	Results []auditResult
}

// auditResult is what an audit found out about one group.
type auditResult struct {
	Group flotilla.GroupID
	// Seen is when the group was last found complete, in Unix milliseconds.
	Seen int64
	// Holes are the runs of commands that are missing after the group's oldest base, in log order.
	Holes []hole
	// Baseless says that the group needs a new full copy of its state: a base for a keyspace, or a
	// snapshot for another group. BaseAt is the time of the newest copy that was shipped before the
	// audit, so the new copy must be later than that.
	Baseless bool
	BaseAt   int64
}

// isComplete reports whether the folder contains all that the group's newest state needs.
func (r *auditResult) isComplete() bool {
	return !r.Baseless && !slices.ContainsFunc(r.Holes, func(h hole) bool { return h.Needed })
}

// asksForWork reports whether r lists anything that must be shipped again.
func (r *auditResult) asksForWork() bool { return r.Baseless || len(r.Holes) > 0 }

// hole is a run of commands that is missing from the folder: the indexes after From, up to To.
type hole struct {
	From, To flotilla.Index
	// Time is the time of the command at From. Before and After are the keyspace's revisions at
	// From and at To. If the revision at To is not known, After equals Before.
	Time, Before, After int64
	// Needed says that no base follows the hole, so the newest state cannot be restored.
	Needed bool
}

// audits holds the results of the audits, as far as this node knows them.
//
// A result is also the list of work for the group's leader. That node ships the missing parts again
// (packer.refill), and removes them from its copy of the result.
type audits struct {
	*local.Node
	positions *progress.Positions

	// wanted asks for an audit, which runs if this node is the coordinator.
	wanted atomic.Bool
	losses atomic.Int64
	// unsealed says that the last sorting found no sealed inventory.
	unsealed atomic.Bool
	// damaged contains the contents.PieceID of each damaged piece that sorting or the retention
	// found.
	damaged sync.Map
	// lifecycle is what this node's last audit found out about the bucket's lifecycle rules, or
	// nil.
	lifecycle atomic.Pointer[lifecycleReport]

	mu      sync.Mutex
	results map[flotilla.GroupID]auditResult
	// failed says when an audit found each group incomplete. The entry stays until another audit
	// finds the group complete. The entry in results cannot tell that, because refill removes the
	// missing parts from it as soon as it has shipped them.
	failed map[flotilla.GroupID]time.Time
	// incomplete names the groups that this node's last audit found incomplete, sorted.
	incomplete []string
	// mixed names the keyspaces for which this node's last audit found two different histories in
	// the backup (ErrMixed). Unlike a hole, that is not repaired by shipping again.
	mixed []string
}

// broadcastAuditMessage sends audit results, or a request for an audit, to all reachable nodes.
func (a *audits) broadcastAuditMessage(ctx context.Context, message auditMessage) {
	ctx, cancel := context.WithTimeout(ctx, local.GossipTimeout)
	defer cancel()
	auditService.Gather(ctx, a.Host, a.Host.Reached(), message)
}

// serveAudit handles an auditMessage. If a result shows that something is missing of a group with a
// local replica, the next round examines that group.
func (a *audits) serveAudit(_ context.Context, _ flotilla.NodeID, message auditMessage) (none peerrpc.None, _ error) {
	if message.Series != a.positions.SyncSeries() {
		return none, nil
	}
	if message.Wanted && a.IsCoordinator() {
		a.want()
	}
	for _, r := range message.Results {
		a.record(r)
		if r.asksForWork() && a.Keyspaces.Store().Lookup(r.Group) != nil {
			a.positions.MarkPending(r.Group, time.Now().UnixMilli())
		}
	}
	return none, nil
}

// ReportDamage notes that a piece is damaged. If that is new, it asks for an audit, in which the
// piece counts as missing.
func (a *audits) ReportDamage(id contents.PieceID) {
	if _, known := a.damaged.LoadOrStore(id, nil); !known {
		a.want()
	}
}

// isDamaged reports whether p was found damaged, or is too short to hold more than the trailer with
// which every object ends.
func (a *audits) isDamaged(p contents.Piece) bool {
	_, found := a.damaged.Load(p.ID())
	return found || p.Object.Size <= int64(records.TrailerBytes)
}

// setResult replaces the result of a group. It keeps the later of the two times at which the group
// was last found complete (Seen).
func (a *audits) setResult(r auditResult) {
	a.mu.Lock()
	defer a.mu.Unlock()
	r.Seen = max(r.Seen, a.results[r.Group].Seen)
	a.results[r.Group] = r
}

// record stores a result that comes from an audit. Unlike setResult, it also updates a.failed.
func (a *audits) record(r auditResult) {
	a.setResult(r)
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.failed == nil {
		a.failed = map[flotilla.GroupID]time.Time{}
	}
	delete(a.failed, r.Group)
	if !r.isComplete() {
		a.failed[r.Group] = time.Now()
	}
}

// hasFailed reports whether the last audit found a group incomplete. A failed audit is repeated
// within local.SortInterval. So an older failure is ignored: this node must have missed a newer
// result.
func (a *audits) hasFailed(g flotilla.GroupID) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return time.Since(a.failed[g]) < local.SortInterval
}

// of returns a copy of a group's result, which is zero if there is none.
func (a *audits) of(g flotilla.GroupID) *auditResult {
	a.mu.Lock()
	defer a.mu.Unlock()
	r := a.results[g]
	r.Holes = slices.Clone(r.Holes)
	return &r
}

// clearWork drops the work for a group. If something is still missing, the next audit asks again.
func (a *audits) clearWork(g flotilla.GroupID) { a.setResult(auditResult{Group: g}) }

// forget drops the results of the groups for which gone returns true.
func (a *audits) forget(gone func(flotilla.GroupID) bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	maps.DeleteFunc(a.results, func(g flotilla.GroupID, _ auditResult) bool { return gone(g) })
	maps.DeleteFunc(a.failed, func(g flotilla.GroupID, _ time.Time) bool { return gone(g) })
}

// forgetAll drops all results.
func (a *audits) forgetAll() { a.forget(func(flotilla.GroupID) bool { return true }) }

// want asks for an audit at this node.
func (a *audits) want() { a.wanted.Store(true) }

// isWanted reports whether an audit was asked for, and has not begun.
func (a *audits) isWanted() bool { return a.wanted.Load() }

// takeRequest is like isWanted, but also clears the request.
func (a *audits) takeRequest() bool { return a.wanted.Swap(false) }

// request asks the coordinator to audit a series.
func (a *audits) request(ctx context.Context, series uint64) {
	a.broadcastAuditMessage(ctx, auditMessage{Series: series, Wanted: true})
}

// setIncomplete records the groups that an audit found incomplete, and reports whether any of them
// is new.
func (a *audits) setIncomplete(names []string) (changed bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, name := range names {
		if _, known := slices.BinarySearch(a.incomplete, name); !known {
			changed = true
			a.losses.Add(1)
		}
	}
	a.incomplete = names
	return changed
}

func (a *audits) incompleteGroups() []string {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.incomplete
}

func (a *audits) setMixed(names []string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.mixed = names
}

func (a *audits) mixedKeyspaces() []string {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.mixed
}

// Losses counts how often an audit found a group incomplete that was complete before.
func (a *audits) Losses() int64 { return a.losses.Load() }

func (a *audits) setLifecycle(r *lifecycleReport) { a.lifecycle.Store(r) }

// clearFindings forgets what this node's last audit found to warn of.
func (a *audits) clearFindings() {
	a.setIncomplete(nil)
	a.setMixed(nil)
	a.setLifecycle(nil)
}

// noteSeal is called after each sorting, with whether the inventory is sealed. It asks for an audit
// if not, because only the listing of an audit justifies a new seal. It asks once until it sees a
// seal again, so a store in which no seal holds is not listed after every sorting.
func (a *audits) noteSeal(sealed bool) {
	if hasAsked := a.unsealed.Swap(!sealed); !sealed && !hasAsked {
		a.want()
	}
}

// loadWatermarks reads from the bucket when an audit last found each keyspace's backup complete,
// and records that as the latest result of an audit. It ignores errors, since the next audit gives
// new results anyway.
func (a *audits) loadWatermarks(ctx context.Context, t *local.Target) {
	ctx, cancel := context.WithTimeout(ctx, contents.ShipInterval)
	defer cancel()
	marks, _, _ := contents.ReadWatermarks(ctx, t.Bucket, t.TimelineID)
	for _, mark := range marks {
		a.setResult(auditResult{Group: mark.Group, Seen: mark.Seen})
	}
}
