package link

import "go.etcd.io/etcd/api/v3/mvccpb"

// lineage checks whether the keys of a source can descend from those of the copy, when the
// revisions between them are compacted. Call present for each key of the source, missing for each
// key that only the copy has, and then result.
//
// A key's revisions and version tell part of its past. Up to the copy's revision, that past must
// agree with the copy, or the histories certainly differ. But a key that a restore has lost looks
// like one that was deleted, so there is a second rule. A restore that bumps the revision skips the
// revisions in between. lineage therefore also refuses a source in which the compacted revisions
// have left no trace, if they are very many or the copy's newest key is gone.
//
// When in doubt, it refuses. A wrong refusal costs an administrator a command, but a wrong approval
// costs the only good copy.
type lineage struct {
	// copied is the revision of the copy, and compacted the source's compact revision.
	copied, compacted int64
	// exact says that the source's keys are those at revision copied, so none may be missing.
	exact bool

	// newest is the most recently written key that is the same on both sides.
	newest *mvccpb.KeyValue
	// shared is the last revision that both sides are known to have in common.
	shared int64
	// lost is the highest create revision of a key that the source lacks, unless the expiry of a
	// lease may have deleted that key.
	lost int64
	// hasGapWrite says that a key was written in the compacted revisions that the copy lacks.
	hasGapWrite bool
	// puts counts the writes since the copy's revision that the versions show.
	puts int64
	// lastPut is the highest mod revision among the copy's keys.
	lastPut int64
	// wentOn says that a key was written right after the copy's revision, and so before any bump.
	wentOn bool
}

// present examines a key of the source. ours is the same key in the copy, or nil.
func (l *lineage) present(ours, theirs *mvccpb.KeyValue) error {
	for _, revision := range []int64{theirs.CreateRevision, theirs.ModRevision} {
		l.hasGapWrite = l.hasGapWrite || l.copied < revision && revision <= l.compacted
		l.wentOn = l.wentOn || l.copied < revision && revision < l.copied+minBump
	}
	switch {
	case theirs.CreateRevision > l.copied: // created after the copy
		l.puts += theirs.Version
	case ours == nil || ours.CreateRevision != theirs.CreateRevision:
		return restoredf("it has a key from revision %d that did not exist at revision %d of the copy",
			theirs.CreateRevision, l.copied)
	case theirs.ModRevision > l.copied && theirs.Version > ours.Version: // updated after the copy
		l.puts += theirs.Version - ours.Version
		l.shared = max(l.shared, ours.CreateRevision)
	case theirs.ModRevision != ours.ModRevision || theirs.Version != ours.Version:
		return restoredf("the key that was written at revision %d has another history there", ours.ModRevision)
	case ours.ModRevision > l.newest.GetModRevision(): // unchanged
		l.newest = ours
		l.shared = max(l.shared, ours.ModRevision)
	}
	return nil
}

// missing records a key of the copy that the source lacks, or has created again.
func (l *lineage) missing(ours *mvccpb.KeyValue) {
	if ours.Lease == 0 || l.exact {
		l.lost = max(l.lost, ours.CreateRevision)
	}
}

// hasLastWrite reports whether the keys of a source that was recovered or restored prove that it
// has kept the copy's last put. Call it after the last key. A later write proves that only if it is
// from before a bump. Otherwise it may have been made after the loss.
func (l *lineage) hasLastWrite() bool {
	bumped := l.compacted-l.copied >= minBump
	return l.newest.GetModRevision() == l.lastPut || bumped && l.wentOn
}

// result returns an error if the source counts as restored. Call it after the last key.
func (l *lineage) result() error {
	// unexplained counts the compacted revisions that no known put accounts for.
	unexplained := l.compacted - l.copied - l.puts
	switch {
	case l.exact && l.lost > 0:
		return restoredf("it lacks a key that was created at revision %d", l.lost)
	case !l.hasGapWrite && (unexplained >= minBump || unexplained >= minLossyBump && l.lost > l.shared):
		return restoredf("it seems to have skipped the revisions from %d to %d, since none of its keys was written in them",
			l.copied+1, l.compacted)
	}
	return nil
}
