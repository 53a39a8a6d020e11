package link

import (
	"context"
	"errors"

	"flotilla"
	"flotilla/internal/link/linkwire"
	"flotilla/internal/recovery/revisions"
	"flotilla/internal/util/syncutil"
	"flotilla/mvcc/mvccwire"
)

// A copy that a newer one has replaced is dropped only once it is retired. Until then status names
// it, and only an operator deletes it. So a crash at any moment keeps it.
//
// If the source was recovered or restored, the old copy may be the only place that has some
// acknowledged writes. The runner of the new copy retires it only if it finds them all in its own.

// authBump is what a recovery adds to the Auth revision of a keyspace.
const authBump = 1_000_000

// replacedCopy is an earlier copy of the runner's keyspace.
type replacedCopy struct {
	id       flotilla.GroupID
	link     linkwire.Link
	revision int64
}

// discardReplaced retires and deletes replaced copies until that has succeeded once, so that they
// do not pile up. It retires before it waits, because status names those that are not retired.
func (r *runner) discardReplaced(ctx context.Context) {
	kept := map[flotilla.GroupID]bool{}
	_ = r.retireReplaced(ctx, kept) // the loop tries again
	for syncutil.Sleep(ctx, discardInterval) == nil {
		if errors.Join(r.retireReplaced(ctx, kept), r.discardSurplus(ctx)) == nil {
			return
		}
	}
}

// replacedCopies returns those that answer, oldest first. It leaves out a keyspace that a restore
// has replaced, which may have writes of its own.
func (r *runner) replacedCopies(ctx context.Context) (copies []replacedCopy, failed error) {
	name := r.name()
	for g := range r.m.host.View().Live() {
		if name == "" || g.FormerName != name || !g.Access.Suspended {
			continue
		}
		reading, cancel := context.WithTimeout(ctx, tryTimeout)
		l, revision, err := r.m.node.ReadLink(reading, g.ID)
		cancel()
		failed = errors.Join(failed, err)
		if err == nil && l.Follows() && l.Successor != 0 {
			copies = append(copies, replacedCopy{g.ID, l, revision})
		}
	}
	return copies, failed
}

// retireReplaced lets the replaced copies expire that have no write which this one lacks. It adds
// the others to kept, and does not compare those again.
func (r *runner) retireReplaced(ctx context.Context, kept map[flotilla.GroupID]bool) error {
	copies, failed := r.replacedCopies(ctx)
	for _, old := range copies {
		if old.link.State == linkwire.Copying || kept[old.id] || r.m.node.Retired(ctx, old.id) {
			continue
		}
		lacks, err := r.mayLackWritesOf(ctx, old)
		if lacks {
			kept[old.id] = true
			r.log.Warn("a replaced copy may have writes that the source has lost, and stays until it is deleted",
				"old_group", old.id, "old_revision", old.revision)
		} else if err == nil {
			proposing, cancel := context.WithTimeout(ctx, tryTimeout)
			_, err = r.m.host.Group(old.id).Propose(proposing, mvccwire.Retire(true))
			cancel()
		}
		failed = errors.Join(failed, err)
	}
	return failed
}

// mayLackWritesOf reports whether the source was recovered or restored since old was its copy, and
// this copy does not prove that the source has kept all of old.
func (r *runner) mayLackWritesOf(ctx context.Context, old replacedCopy) (bool, error) {
	l, now := r.link(), r.machine.Summary()
	sameHistory := leaderStateOf(old.link).Restored == "" &&
		old.link.ClusterID == l.ClusterID &&
		!revisions.Skipped(old.revision, now.Compacted)
	if sameHistory {
		return false, nil
	}
	if l.AuthRevision%authBump < old.link.AuthRevision%authBump {
		return true, nil
	}

	// Read as early as the history allows. A recovery compacts at the state that it has kept, so
	// later writes hide nothing there.
	readAt := min(max(now.Compacted, old.revision), now.Revision)
	descent := lineage{copied: old.revision, compacted: now.Compacted}
	oldKeys := keysOfGroup(r.m.host.Group(old.id))
	err := traceLineage(ctx, oldKeys, r.rangeOfCopy, &descent, readAt)
	if err == nil && descent.newest != nil {
		err = checkValue(ctx, oldKeys, r.rangeOfCopy, descent.newest)
	}
	if err == nil {
		return !descent.hasLastWrite(), nil
	} else if problemFromError(err).Kind == Restored {
		return true, nil
	}
	return false, err
}

// discardSurplus deletes all replaced copies that are empty. Of those that are retired it keeps the
// oldest and the newest until they expire, because the check of the keys (lineage.go) can miss a
// restore of the source.
func (r *runner) discardSurplus(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, discardInterval)
	defer cancel()
	var surplus, retired []flotilla.GroupID
	copies, failed := r.replacedCopies(ctx)
	for _, old := range copies {
		if old.link.State == linkwire.Copying {
			surplus = append(surplus, old.id)
		} else if r.m.node.Retired(ctx, old.id) {
			retired = append(retired, old.id)
		}
	}

	if len(retired) > 2 {
		surplus = append(surplus, retired[1:len(retired)-1]...)
	}
	for _, id := range surplus {
		failed = errors.Join(failed, r.m.host.Admin().DiscardKeyspace(ctx, id))
	}
	return failed
}
