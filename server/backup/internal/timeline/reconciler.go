package timeline

import (
	"cmp"
	"context"
	"fmt"
	"sync/atomic"

	"flotilla/catalog"
	"flotilla/raft/wire"
	"flotilla/server/backup/bucket"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/local"
	"flotilla/server/backup/internal/records"
)

// A recovery of group 0 may lose the last changes of the catalog, although the lost nodes already
// uploaded their effects: a later catalog, a new keyspace, or a keyspace that replaced another. A
// restore would take those for the newest state, and the expiry of old backups could erase them
// (DESIGN.md#timelines-after-a-recovery).
//
// Each recovery adds a catalog.Fork to the catalog, which says from which point on changes may be
// lost. It only marks that possibility, and is identified by the recovery's epoch. The coordinator
// then compares the folder with the catalog, before it saves a catalog there or deletes anything.
// There are two outcomes:
//
//   - The folder contains something that the catalog lost. The histories really diverged, so the
//     folder stays as it is, and the cluster begins a new timeline.
//   - Otherwise the timeline continues. The coordinator stores a marker, which tells later
//     coordinators that the catalogs after the recovery are the cluster's own.
//
// The uploads of the keyspaces do not wait for this comparison.

// reconciliation records that the folder at location was checked against a recovery, and agrees
// with it. index identifies the recovery by its index in the log of group 0.
type reconciliation struct {
	location local.Folder
	index    wire.Index
}

func reconciliationOf(view *catalog.View) reconciliation {
	return reconciliation{local.FolderOf(view.Backup()), view.Recovery().Index}
}

// Reconciler checks the folder against a recovered catalog.
type Reconciler struct {
	*local.Node
	forks *ForkDetector
	// reconciled holds the last successful reconciliation.
	reconciled atomic.Value
}

// IsReconciled reports whether group 0 was never recovered, or this node knows that the folder
// agrees with the last recovery.
func (rec *Reconciler) IsReconciled(view *catalog.View) bool {
	return view.Recovery().Index == 0 || rec.reconciled.Load() == reconciliationOf(view)
}

// Reconcile compares the folder with each recovery in view that no marker in the folder covers yet.
// If they agree, it stores the marker. If it finds the effect of a lost change, it only tells the
// ForkDetector, and the next upload round leaves the folder.
func (rec *Reconciler) Reconcile(ctx context.Context, t *local.Target, view *catalog.View) error {
	r := view.Recovery()
	unchecked, _, err := uncheckedForks(ctx, t.Bucket, t.TimelineID, r.Forks)
	if err != nil {
		return err
	}
	if len(unchecked) == 0 {
		rec.reconciled.Store(reconciliationOf(view))
		return nil
	}

	evidence, err := rec.FindLostChanges(ctx, t, view, unchecked)
	if err != nil || evidence != "" {
		rec.forks.MergeHistoryState(HistoryState{Series: t.Settings.Series, Fork: evidence})
		return err
	}

	key := records.ReconciledKey(t.TimelineID, r.Epoch)
	err = t.Bucket.Put(ctx, key, local.MarkerContent())
	if err == nil {
		rec.reconciled.Store(reconciliationOf(view))
	}
	return err
}

// uncheckedForks returns the forks that no marker in the folder of timeline covers yet. It also
// reports whether that timeline is settled (see RecoveryHandler.Settle).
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
func (rec *Reconciler) FindLostChanges(
	ctx context.Context,
	t *local.Target,
	view *catalog.View,
	forks []catalog.Fork,
) (found string, _ error) {
	r := t.Reader()
	defer rec.Indexes.Share(r)()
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
	// that swap was lost, e carries the real name while the catalog still lists the temporary one.
	lostSwap := g.Stage().AwaitsName() && g.Name != e.Name
	switch {
	case e.Group == wire.MetadataGroup && e.To > f.Shared:
		// e is a catalog from after f.Shared, the last index that both histories certainly share.
		return "its catalog is later than the one from which group 0 was recovered"
	case e.Group < f.FirstFree && (isForeign(view, e) || lostSwap):
		// e contradicts view, and its group may date from before the recovery, as its id is below
		// f.FirstFree. Say that the survivors knew the ids up to 20, and the recovery skipped 21 to
		// 29 because the lost nodes may have used them. f.FirstFree is then 30, and any piece of a
		// group 21 that view does not know is evidence.
		return fmt.Sprintf("its %s does not match the recovered catalog", contents.SubjectOf(e))
	}
	return ""
}
