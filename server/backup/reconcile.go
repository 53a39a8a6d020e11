package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path"
	"strconv"
	"strings"
	"time"

	"flotilla/catalog"
	"flotilla/epoch"
	"flotilla/raft/wire"
	"flotilla/server/backup/bucket"
)

// This file checks the backup's folder against a recovered catalog (ADR 0052).
//
// A recovery of group 0 may lose the last changes of the catalog, and the lost nodes may have
// shipped their effects: a later catalog, a new keyspace, or one that has replaced another. A
// restore would take those for the newest state, and the retention could erase them. The catalog
// has a catalog.Fork for each recovery, which says from where on changes may be lost.
//
// So after a recovery the coordinator (the node that maintains the folder) compares the folder with
// the catalog, before it saves a catalog there or deletes anything. If the folder has more, the
// histories have really forked: the folder stays as it is, and the cluster begins another life (a
// separate history) in a new folder. Otherwise the life continues, and a marker object tells later
// coordinators that the catalogs after the recovery are the cluster's own. The keyspaces are
// shipped throughout.

// reconciliation records that a folder agrees with the recovery at an index of group 0.
type reconciliation struct {
	location backupLocation
	index    wire.Index
}

func reconciliationOf(view *catalog.View) reconciliation {
	return reconciliation{backupLocationOf(view.Backup()), view.Recovery().Index}
}

// isReconciled reports whether group 0 was never recovered, or this node knows that the folder
// agrees with the last recovery.
func (s *Shipper) isReconciled(view *catalog.View) bool {
	return view.Recovery().Index == 0 || s.reconciled.Load() == reconciliationOf(view)
}

// reconcile compares the folder with each recovery in view for which the folder has no marker yet.
// If it finds a fork, the next round acts on it.
func (s *Shipper) reconcile(ctx context.Context, t *target, view *catalog.View) error {
	r := view.Recovery()
	unchecked, _, err := uncheckedForks(ctx, t.bucket, t.cluster, r.Forks)
	if err != nil {
		return err
	}
	if len(unchecked) == 0 {
		s.reconciled.Store(reconciliationOf(view))
		return nil
	}

	fork, err := t.findLostChanges(ctx, view, unchecked)
	if err != nil || fork != "" {
		s.mergeHistoryState(historyState{Series: t.settings.Series, Fork: fork})
		return err
	}

	err = t.bucket.Put(ctx, reconciledKey(t.cluster, r.Epoch), strings.NewReader(formatTime(time.Now().UnixMilli())))
	if err == nil {
		s.reconciled.Store(reconciliationOf(view))
	}
	return err
}

func reconciledKey(life wire.ClusterID, e epoch.Epoch) string {
	return fmt.Sprint(recoveriesFolder(life), uint64(e))
}

// uncheckedForks returns the forks (one for each recovery of group 0) that the folder of a life is
// not known to agree with. It also reports whether an operator has settled that life (see Settle).
func uncheckedForks(
	ctx context.Context,
	b bucket.Bucket,
	life wire.ClusterID,
	forks []catalog.Fork,
) (unchecked []catalog.Fork, settled bool, _ error) {
	markers := map[string]bool{}
	for o, err := range b.List(ctx, recoveriesFolder(life)) {
		if err != nil {
			return nil, false, err
		}
		markers[o.Key] = true
	}
	unchecked = forks
	for i, f := range forks {
		// A marker also covers the recoveries before its own. The epoch 0 stands for a recovery in
		// a cluster from which this one was restored, which needs no check.
		if f.Epoch == 0 || markers[reconciledKey(life, f.Epoch)] {
			unchecked = forks[i+1:]
		}
	}
	return unchecked, markers[settledKey(life)], nil
}

// leftPrefix begins the name of the marker that a recovered cluster puts into a folder which it
// leaves. The epoch of the recovery follows.
const leftPrefix = "left-"

// checkNotShutOut fails if the folder has the marker of a recovery that view does not know. This
// stops lost nodes that start again and reach no survivor. They must neither ship into the
// survivors' folder, nor begin a life that would pass for the latest.
func (t *target) checkNotShutOut(ctx context.Context, view *catalog.View) error {
	for o, err := range t.bucket.List(ctx, recoveriesFolder(t.cluster)) {
		if err != nil {
			return err
		}
		e, _ := strconv.ParseUint(strings.TrimPrefix(path.Base(o.Key), leftPrefix), 10, 64)
		if e > uint64(view.Epoch) {
			return errors.New("the backup shows that the cluster was recovered without this node: stop it, or if it is to go on, give its backup another place")
		}
	}
	return nil
}

// findLostChanges describes something in the folder that stems from a change which was lost at one
// of forks, or returns "".
func (t *target) findLostChanges(
	ctx context.Context,
	view *catalog.View,
	forks []catalog.Fork,
) (found string, _ error) {
	err := readerOf(t.bucket, t.cluster).eachGroup(ctx, newestState, func(history *keyspaceHistory) error {
		for _, p := range history.pieces {
			for _, f := range forks {
				found = cmp.Or(found, lostAt(f, view, p.extent))
			}
		}
		return nil
	})
	return found, err
}

// lostAt describes the stored piece e if it may stem from a catalog change that was lost at the
// fork f, and otherwise returns "". There are two cases:
//   - e is a catalog from after f.Shared, the last index that both histories are sure to have.
//   - e contradicts view, and is of a group that may date from before the recovery: its id is below
//     f.FirstFree. That includes the ids which the recovery has skipped, since view never
//     knows them.
func lostAt(f catalog.Fork, view *catalog.View, e extent) string {
	g, _ := view.FindGroup(e.Group)
	// A restore creates a keyspace under a temporary name (Until is not 0), and then swaps it for
	// the real name. If that swap was lost, e has the real name and the catalog still has the
	// temporary one.
	lostSwap := g.Until != 0 && g.FormerName == "" && !g.Deleted && g.Name != e.Name
	switch {
	case e.Group == wire.MetadataGroup && e.To > f.Shared:
		return "its catalog is later than the one from which group 0 was recovered"
	case e.Group < f.FirstFree && (isForeign(view, e) || lostSwap):
		return fmt.Sprintf("its %s is not that of the recovered catalog", e.subject())
	}
	return ""
}

// PrepareRecovery must precede the recovery of a data group whose log is kept up to the index
// keptUpTo. If the folder has a later state of the group, or cannot be listed, the backup begins
// another life, and PrepareRecovery reports true. In the old folder, the lost state would count as
// the newest until the log had passed its index. It would then expire, although it is the last copy
// of some writes.
func (s *Shipper) PrepareRecovery(
	ctx context.Context,
	id wire.GroupID,
	keptUpTo wire.Index,
) (newLife bool, _ error) {
	settings := s.host.View().Backup()
	if settings.IsZero() {
		return false, nil
	}

	refusal := func(why any) error {
		return &wire.Error{Code: wire.CodeConflict, Group: id, Detail: fmt.Sprintf(
			"the backup may be ahead of the surviving replicas, and cannot start a new history (%v): fix that, or give the backup another place",
			why,
		)}
	}
	g, _ := s.host.View().FindGroup(id)
	_, copies, err := s.compare(ctx, []survivors{{id, g.Name, s.reachedMembers(&g), keptUpTo}})
	at, _, _ := s.tracker.position(id)
	found := copies[id]
	// The life can continue if the backup's copy is in an earlier life, or if neither the copy nor
	// what is known to be shipped goes beyond the log that is kept.
	if err == nil && (found.Earlier || !found.Ahead && max(found.Index, at.Index) <= keptUpTo) {
		return false, nil
	}

	t, err := s.open(settings)
	if err != nil {
		return false, refusal(err)
	}
	defer t.close()
	if !s.mayBeginLife() {
		return false, refusal("the upgrade is not finalized")
	}

	// beginLife may fail at the bucket after it has changed the catalog. That must not hold up the
	// recovery, so only check whether the catalog has the new life.
	err = s.beginLife(ctx, *t, nextLifeID(t.cluster))
	if backupLocationOf(s.host.View().Backup()) == backupLocationOf(settings) {
		return false, refusal(cmp.Or(err, errors.New("its settings have just changed")))
	}
	return true, nil
}
