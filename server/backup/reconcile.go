package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"time"

	"flotilla/catalog"
	"flotilla/internal/admin/ops"
	"flotilla/raft/wire"
	"flotilla/server/backup/bucket"
	"flotilla/server/backup/internal/records"
)

// This file checks the backup's folder against a recovered catalog
// (DESIGN.md#timelines-after-a-recovery). The folder is the part of the bucket that holds one
// history of the cluster, which is called a timeline. A target t is the opened bucket, and
// t.timelineID is the id of the timeline and names its folder. The folder consists of pieces, each
// a part of one group's history, and an extent describes such a piece.
//
// When group 0 loses its quorum, it is recovered from the surviving nodes. That may lose the last
// changes of the catalog, although the lost nodes have uploaded ("shipped") their effects already:
// a later catalog, a new keyspace, or a keyspace that has replaced another. A restore would take
// those for the newest state, and the expiry of old backups could erase them. The catalog has a
// catalog.Fork for each recovery, which says from which point on changes may be lost. A Fork only
// marks that possibility, and is identified by the recovery's epoch.
//
// So after a recovery the coordinator, the node that maintains the folder, compares the folder with
// the catalog. It does so before it saves a catalog there or deletes anything. There are two
// outcomes:
//
//   - The folder has something that the catalog has lost. The histories have then really diverged.
//     The folder stays as it is, and the cluster begins another timeline in a new folder.
//   - Otherwise the timeline continues. The coordinator stores a marker object, which tells later
//     coordinators that the catalogs after the recovery are the cluster's own.
//
// The uploads of the keyspaces do not wait for this comparison.

// reconciliation records that the folder at location has been checked against a recovery and agrees
// with it. index identifies the recovery by its location in the log of group 0.
type reconciliation struct {
	location backupLocation
	index    wire.Index
}

func reconciliationOf(view *catalog.View) reconciliation {
	return reconciliation{backupLocationOf(view.Backup()), view.Recovery().Index}
}

// Reconciler checks the folder against a recovered catalog.
type Reconciler struct {
	*Node
	forks *forkDetector
	// reconciled holds the last reconciliation that has succeeded.
	reconciled atomic.Value
}

// isReconciled reports whether group 0 was never recovered, or this node knows that the folder
// agrees with the last recovery.
func (c *Reconciler) isReconciled(view *catalog.View) bool {
	return view.Recovery().Index == 0 || c.reconciled.Load() == reconciliationOf(view)
}

// reconcile compares the folder with each recovery in view for which the folder has no marker yet.
// If they agree, it stores the marker. If it finds the effect of a lost change, it only records a
// description of that evidence, in historyState.Fork. The shipper's next round of work then acts on
// it.
func (c *Reconciler) reconcile(ctx context.Context, t *target, view *catalog.View) error {
	r := view.Recovery()
	unchecked, _, err := uncheckedForks(ctx, t.bucket, t.timelineID, r.Forks)
	if err != nil {
		return err
	}
	if len(unchecked) == 0 {
		c.reconciled.Store(reconciliationOf(view))
		return nil
	}

	folder := t.reader()
	defer c.indexes.share(folder)()
	evidence, err := findLostChanges(ctx, folder, view, unchecked)
	if err != nil || evidence != "" {
		c.forks.mergeHistoryState(historyState{Series: t.settings.Series, Fork: evidence})
		return err
	}

	key := records.ReconciledKey(t.timelineID, r.Epoch)
	err = t.bucket.Put(ctx, key, strings.NewReader(formatTime(time.Now().UnixMilli())))
	if err == nil {
		c.reconciled.Store(reconciliationOf(view))
	}
	return err
}

// uncheckedForks returns those of the forks for which the folder of timeline has no marker yet. It
// also reports whether that timeline is settled, which means that an operator has acknowledged the
// changes that it has lost (see Settle).
func uncheckedForks(
	ctx context.Context,
	b bucket.Bucket,
	timeline wire.ClusterID,
	forks []catalog.Fork,
) (unchecked []catalog.Fork, settled bool, _ error) {
	markers := map[string]bool{}
	for o, err := range b.List(ctx, records.RecoveriesFolder(timeline)) {
		if err != nil {
			return nil, false, err
		}
		markers[o.Key] = true
	}
	unchecked = forks
	for i, f := range forks {
		// A marker also covers the recoveries before its own. The epoch 0 stands for a recovery in
		// a cluster from which this one was restored, which needs no check.
		if f.Epoch == 0 || markers[records.ReconciledKey(timeline, f.Epoch)] {
			unchecked = forks[i+1:]
		}
	}
	return unchecked, markers[records.SettledKey(timeline)], nil
}

// wasLeftAfterRevert reports whether a cluster has found another history in the folder of timeline,
// although the folder had agreed with its last recovery.
func wasLeftAfterRevert(ctx context.Context, b bucket.Bucket, timeline wire.ClusterID) (bool, error) {
	markers := map[string]bool{}
	isForked := false
	for _, folder := range []string{records.ForksFolder(timeline), records.RecoveriesFolder(timeline)} {
		for o, err := range b.List(ctx, folder) {
			if err != nil {
				return false, err
			}
			markers[strings.TrimPrefix(o.Key, records.RecoveriesFolder(timeline))] = true
			isForked = isForked || folder == records.ForksFolder(timeline)
		}
	}
	for name := range markers {
		if recovery, isLeft := strings.CutPrefix(name, records.LeftPrefix); isLeft && !markers[recovery] {
			return false, nil
		}
	}
	return isForked, nil
}

// checkNotShutOut fails if the folder has a marker which says that the node self is gone (see
// gonenodes.go), or any marker of a recovery that view does not know. The node is then one of the
// lost nodes, and reaches no survivor. It must not ship into the survivors' folder. Nor must it
// begin a new timeline, because a restore would take that timeline for the latest.
func checkNotShutOut(ctx context.Context, t *target, view *catalog.View, self wire.NodeID) error {
	for o, err := range t.bucket.List(ctx, records.RecoveriesFolder(t.timelineID)) {
		if err != nil {
			return err
		}
		m, isGoneMarker := records.ParseGoneMarker(o.Key)
		if records.MarkerEpoch(o.Key) > uint64(view.Epoch) || (isGoneMarker && m.Node == self) {
			return errShutOut
		}
	}
	return nil
}

// findLostChanges looks for a piece in the folder that stems from a change which was lost at one of
// forks. It returns a description of the first such piece, or "" if there is none.
func findLostChanges(
	ctx context.Context,
	r *Reader,
	view *catalog.View,
	forks []catalog.Fork,
) (found string, _ error) {
	a, err := r.readAccount(ctx, aboutGroups)
	if err != nil {
		return "", err
	}

	visit := func(history *History) error {
		for _, p := range history.pieces {
			for _, f := range forks {
				found = cmp.Or(found, lostAt(f, view, p.Extent))
			}
		}
		return nil
	}
	err = r.eachKeyspace(ctx, "", newestState, visit)
	if err == nil {
		err = a.eachOtherGroup(visit)
	}
	return found, err
}

// lostAt describes the stored piece e if it may stem from a catalog change that was lost at the
// fork f, and otherwise returns "". view is the recovered catalog.
func lostAt(f catalog.Fork, view *catalog.View, e records.Extent) string {
	g, _ := view.FindGroup(e.Group)
	// A restore creates a keyspace under a temporary name, and then swaps it for the real name. If
	// that swap was lost, e has the real name and the catalog still has the temporary one.
	lostSwap := g.Stage().AwaitsName() && g.Name != e.Name
	switch {
	case e.Group == wire.MetadataGroup && e.To > f.Shared:
		// e is a catalog from after f.Shared, the last index that both histories are sure to have.
		return "its catalog is later than the one from which group 0 was recovered"
	case e.Group < f.FirstFree && (isForeign(view, e) || lostSwap):
		// e contradicts view, for example because view does not know its group (isForeign), and the
		// group may date from before the recovery, as its id is below f.FirstFree. Say that the
		// survivors knew the ids up to 20, and the recovery has skipped 21 to 29 because the lost
		// nodes may have used them. f.FirstFree is then 30, and any piece of a group 21 that view
		// does not know is evidence.
		return fmt.Sprintf("its %s does not match the recovered catalog", subjectOf(e))
	}
	return ""
}

// PrepareRecovery must be called before a data group is recovered from its surviving replicas,
// whose log reaches up to the index keptUpTo. If the folder has a later state of the group, or
// cannot be listed, the backup begins another timeline, and PrepareRecovery reports true.
//
// The old folder must not be continued in that case. Say that it has the group up to index 120, and
// the survivors only up to 100. The state at 120 would count as the newest there until the
// recovered group's log had passed 120. It would then expire, although it is the last copy of the
// writes from 101 to 120.
//
// It reads the backup at the location named, or the cluster's own if that is zero.
func (h *RecoveryHandler) PrepareRecovery(
	ctx context.Context,
	named ops.BackupLocation,
	id wire.GroupID,
	keptUpTo wire.Index,
) (newTimeline bool, _ error) {
	settings := h.host.View().Backup()
	if settings.IsZero() {
		return false, nil
	}

	refusal := func(why any) error {
		return &wire.Error{Code: wire.CodeConflict, Group: id, Detail: fmt.Sprintf(
			"the backup may be ahead of the surviving replicas, and cannot start a new timeline (%v): fix that, or give the backup another location",
			why,
		)}
	}
	g, _ := h.host.View().FindGroup(id)
	left := survivors{group: id, name: g.Name, nodes: h.reachedMembers(&g)}
	c, copies, err := h.comparer.compare(ctx, named, []survivors{left})
	shipped, _, _ := h.positions.position(id)
	found := copies[id]
	// found is the backup's copy of the group, and shipped is how far this node knows the group to
	// be uploaded. The timeline can continue if the copy belongs to an earlier timeline. It can
	// also continue if the copy has no more than the survivors (it is not Ahead), and neither
	// found.Index nor shipped.Index exceeds keptUpTo. But a comparison with another location says
	// nothing of this folder.
	mayContinue := found.Earlier || (!found.Ahead && max(found.Index, shipped.Index) <= keptUpTo)
	if err == nil && !c.elsewhere && mayContinue {
		return false, nil
	}

	t, err := h.open(settings)
	if err != nil {
		return false, refusal(err)
	}
	defer t.close()

	// beginTimeline may fail at the bucket after it has changed the catalog. That must not hold up
	// the recovery, so only check whether the catalog has the new timeline.
	err = h.registry.beginTimeline(ctx, *t.withCheck(h.heartbeats.awaitFolder), records.NextTimelineID(t.timelineID))
	if backupLocationOf(h.host.View().Backup()) == backupLocationOf(settings) {
		return false, refusal(cmp.Or(err, errors.New("its settings have just changed")))
	}
	return true, nil
}
