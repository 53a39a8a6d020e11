package backup

import (
	"context"
	"fmt"
	"strings"
	"time"

	"flotilla/catalog"
	"flotilla/raft/wire"
)

// A recovery of group 0 may lose the last changes of the catalog, and the lost nodes may have shipped their effects: a later catalog, a new
// keyspace, or one that has replaced another. A restore would take those for the newest state, and the retention could erase them.
//
// So after a recovery the caretaker holds the folder against the catalog, before it saves a catalog there or tidies. If the folder knows
// more, that is a fork: it stays as it is, and the cluster begins another life. Otherwise the life goes on, and a mark tells later
// caretakers that the catalogs beyond the recovery are the cluster's own. The keyspaces are shipped all the while.

// reconciliation names a folder, and a recovery that it agrees with.
type reconciliation struct {
	place place
	index wire.Index
}

func reconciliationOf(view *catalog.View) reconciliation {
	return reconciliation{placeOf(view.Backup()), view.Recovery().Index}
}

// isReconciled reports whether group 0 was never recovered, or this node knows that the folder agrees with the last recovery.
func (s *Shipper) isReconciled(view *catalog.View) bool {
	return view.Recovery().Index == 0 || s.reconciled.Load() == reconciliationOf(view)
}

// reconcile holds the folder against the last recovery in view. The next round acts on a fork that it finds.
func (s *Shipper) reconcile(ctx context.Context, t *target, view *catalog.View) error {
	mark := fmt.Sprint(recoveriesFolder(t.cluster), uint64(view.Recovery().Epoch))
	for o, err := range t.bucket.List(ctx, recoveriesFolder(t.cluster)) {
		if err != nil {
			return err
		} else if o.Key == mark {
			s.reconciled.Store(reconciliationOf(view))
			return nil
		}
	}
	fork, err := t.findLostChanges(ctx, view)
	if err != nil || fork != "" {
		s.learn(historyNews{Series: t.settings.Series, Fork: fork})
		return err
	}
	if err = t.bucket.Put(ctx, mark, strings.NewReader(clock(time.Now().UnixMilli()))); err == nil {
		s.reconciled.Store(reconciliationOf(view))
	}
	return err
}

// findLostChanges describes something in the folder that stems from a change which the last recovery has lost, or returns "".
func (t *target) findLostChanges(ctx context.Context, view *catalog.View) (found string, _ error) {
	r := view.Recovery()
	err := t.eachGroup(ctx, func(l *life) error {
		for _, p := range l.pieces {
			switch {
			case p.Group == wire.MetadataGroup && p.To >= r.Index:
				found = "its catalog is later than the one from which group 0 was recovered"
			case p.Group < r.FirstFree && (p.Group >= r.FirstSkipped || isStranger(view, p.extent)):
				found = fmt.Sprintf("its %s is not that of the recovered catalog", p.subject())
			}
		}
		return nil
	})
	return found, err
}
