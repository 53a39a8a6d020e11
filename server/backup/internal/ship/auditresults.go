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

// auditMessage carries a batch of audit results to a node. If Wanted is set, it instead asks the
// coordinator, the node that runs the audits, for an audit. Series changes whenever the backup
// starts afresh, as in a new location. A node ignores a message whose Series is not its own.
type auditMessage struct {
	Series  uint64
	Wanted  bool
	Results []auditResult
}

// auditResult is what an audit has found out about one group. The backup of a keyspace consists of
// bases, which are full copies of its state, and of the commands that followed them.
type auditResult struct {
	Group flotilla.GroupID
	// Seen is when the group was last found complete, in Unix milliseconds.
	Seen int64
	// Holes are the runs of commands that the folder lacks after the group's oldest base, in
	// log order.
	Holes []hole
	// Baseless says that the group needs a new full copy of its state: a base for a keyspace, or a
	// snapshot for another group. BaseAt is the time of the newest copy that was shipped before the
	// audit, so the new copy must be later than that.
	Baseless bool
	BaseAt   int64
}

// hole is a run of commands that the folder lacks: those after From, up to To.
type hole struct {
	From, To flotilla.Index
	// Time is the time of the command at From. Before and After are the keyspace's revisions at
	// From and at To. If the revision at To is not known, After equals Before.
	Time, Before, After int64
	// Needed says that no base follows the hole, so the newest state cannot be restored.
	Needed bool
}

// audits holds the results of the backup's audits, as far as this node knows them.
//
// To ship is to upload to the backup's bucket. A keyspace's backup consists of bases, which are
// full copies, and of the commands after them. A piece is one stored part of it. The keyspace's
// position says up to which log index it is shipped.
//
// A bucket may lose or damage objects. So the leader of group 0 audits it (see audit.go), and gives
// each group an auditResult. A group is complete if the bucket has all that its newest state needs.
// The result lists runs of missing commands (Holes), and says whether a new base is needed
// (Baseless). Such a result is also the list of work for the group's leader. That node ships the
// missing parts again, in refill, and removes them from its copy of the result.
type audits struct {
	*local.Node
	positions *progress.Positions

	// wanted is set to ask for an audit, and is acted on while this node leads group 0. losses
	// counts how often an audit has found a group incomplete that was complete before.
	wanted atomic.Bool
	Losses atomic.Int64
	// unsealed says that the last sorting has found no sealed inventory.
	unsealed atomic.Bool
	// damaged is the set of the pieceIDs of damaged pieces. They are found by the bucket's
	// maintenance, which moves pieces into their keyspaces' folders and removes expired ones.
	damaged sync.Map
	// Lifecycle is what this node's last audit has found out about the bucket's lifecycle rules,
	// or nil.
	Lifecycle atomic.Pointer[lifecycleReport]

	mu      sync.Mutex
	results map[flotilla.GroupID]auditResult
	// failed says when an audit found each group incomplete. The entry stays until another audit
	// finds the group complete. The entry in results cannot tell that, because refill removes the
	// missing parts from it as soon as it has shipped them.
	failed map[flotilla.GroupID]time.Time
	// incomplete names the groups that this node's last audit has found incomplete, sorted.
	incomplete []string
	// mixed names the keyspaces for which this node's last audit has found two different histories
	// in the backup (ErrMixed). Unlike a hole, that is not repaired by shipping again.
	mixed []string
}

// isComplete reports whether the folder has all that the group's newest state needs.
func (r *auditResult) isComplete() bool {
	return !r.Baseless && !slices.ContainsFunc(r.Holes, func(h hole) bool { return h.Needed })
}

// broadcastAuditMessage sends audit results, or a request for an audit, to all reachable nodes.
func (a *audits) broadcastAuditMessage(ctx context.Context, message auditMessage) {
	ctx, cancel := context.WithTimeout(ctx, local.GossipTimeout)
	defer cancel()
	auditService.Gather(ctx, a.Host, a.Host.Reached(), message)
}

// serveAudit handles an auditMessage. If a result shows that something is missing, and this node
// has a replica of that group, the node's next round of shipping examines the group (markPending).
func (a *audits) serveAudit(_ context.Context, _ flotilla.NodeID, message auditMessage) (none peerrpc.None, _ error) {
	if message.Series != a.positions.SyncSeries() {
		return none, nil
	}
	if message.Wanted && a.IsCoordinator() {
		a.wanted.Store(true)
	}
	for _, r := range message.Results {
		a.record(r)
		if r.asksForWork() && a.Keyspaces.Store().Lookup(r.Group) != nil {
			a.positions.MarkPending(r.Group, time.Now().UnixMilli())
		}
	}
	return none, nil
}

// asksForWork reports whether r lists anything that must be shipped again.
func (r *auditResult) asksForWork() bool { return r.Baseless || len(r.Holes) > 0 }

// ReportDamage notes that a piece is damaged. If that is new, it asks for an audit, in which the
// piece counts as missing.
func (a *audits) ReportDamage(id contents.PieceID) {
	if _, known := a.damaged.LoadOrStore(id, nil); !known {
		a.wanted.Store(true)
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

// hasFailed reports whether the last audit has found a group incomplete. Audits are at most
// sortInterval apart. So if the failure is older than that, this node has missed a newer result,
// and the failure is ignored.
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

// request asks the coordinator to audit a series.
func (a *audits) request(ctx context.Context, series uint64) {
	a.broadcastAuditMessage(ctx, auditMessage{Series: series, Wanted: true})
}

// setIncomplete records the groups that an audit has found incomplete, and reports whether any of
// them is new.
func (a *audits) setIncomplete(names []string) (changed bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, name := range names {
		if _, known := slices.BinarySearch(a.incomplete, name); !known {
			changed = true
			a.Losses.Add(1)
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

// noteSeal is called after each sorting, with whether the inventory is sealed. It asks for an audit
// if not, because only the listing of an audit justifies a new seal. It asks once until it sees a
// seal again, so a store in which no seal holds is not listed after every sorting.
func (a *audits) noteSeal(sealed bool) {
	if hasAsked := a.unsealed.Swap(!sealed); !sealed && !hasAsked {
		a.wanted.Store(true)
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
