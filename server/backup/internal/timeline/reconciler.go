package timeline

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"sync/atomic"
	"time"

	"flotilla/catalog"
	"flotilla/raft/wire"
	"flotilla/server/backup/bucket"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/local"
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
	location local.BackupLocation
	index    wire.Index
}

func reconciliationOf(view *catalog.View) reconciliation {
	return reconciliation{local.BackupLocationOf(view.Backup()), view.Recovery().Index}
}

// Reconciler checks the folder against a recovered catalog.
type Reconciler struct {
	*local.Node
	forks *ForkDetector
	// reconciled holds the last reconciliation that has succeeded.
	reconciled atomic.Value
}

// IsReconciled reports whether group 0 was never recovered, or this node knows that the folder
// agrees with the last recovery.
func (c *Reconciler) IsReconciled(view *catalog.View) bool {
	return view.Recovery().Index == 0 || c.reconciled.Load() == reconciliationOf(view)
}

// Reconcile compares the folder with each recovery in view for which the folder has no marker yet.
// If they agree, it stores the marker. If it finds the effect of a lost change, it only records a
// description of that evidence, in historyState.Fork. The shipper's next round of work then acts on
// it.
func (c *Reconciler) Reconcile(ctx context.Context, t *local.Target, view *catalog.View) error {
	r := view.Recovery()
	unchecked, _, err := uncheckedForks(ctx, t.Bucket, t.TimelineID, r.Forks)
	if err != nil {
		return err
	}
	if len(unchecked) == 0 {
		c.reconciled.Store(reconciliationOf(view))
		return nil
	}

	evidence, err := c.FindLostChanges(ctx, t, view, unchecked)
	if err != nil || evidence != "" {
		c.forks.MergeHistoryState(HistoryState{Series: t.Settings.Series, Fork: evidence})
		return err
	}

	key := records.ReconciledKey(t.TimelineID, r.Epoch)
	err = t.Bucket.Put(ctx, key, strings.NewReader(contents.FormatTime(time.Now().UnixMilli())))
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

// FindLostChanges looks for a piece in the folder that stems from a change which was lost at one of
// forks. It returns a description of the first such piece, or "" if there is none.
func (c *Reconciler) FindLostChanges(
	ctx context.Context,
	t *local.Target,
	view *catalog.View,
	forks []catalog.Fork,
) (found string, _ error) {
	r := t.Reader()
	defer c.Indexes.Share(r)()
	a, err := r.ReadAccount(ctx, contents.AboutGroups)
	if err != nil {
		return "", err
	}

	visit := func(history *contents.History) error {
		for _, p := range history.Pieces {
			for _, f := range forks {
				found = cmp.Or(found, lostAt(f, view, p.Extent))
			}
		}
		return nil
	}
	err = r.EachKeyspace(ctx, "", contents.NewestState, visit)
	if err == nil {
		err = a.EachOtherGroup(visit)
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
		return fmt.Sprintf("its %s does not match the recovered catalog", contents.SubjectOf(e))
	}
	return ""
}
