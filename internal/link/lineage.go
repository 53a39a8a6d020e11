package link

import "go.etcd.io/etcd/api/v3/mvccpb"

// lineage checks whether the keys of a source can descend from those of the copy, the keyspace that
// follows it. It is used when the source has compacted the revisions that could be compared
// directly. Call present for each key of the source, missing for each key that only the copy has,
// and then result.
//
// The first rule uses a key's revisions and version, which tell part of its past. Up to the copy's
// revision, that past must agree with the copy, or the histories certainly differ.
//
// But a key that a restore has lost looks like one that was deleted, so there is a second rule. A
// restore can bump the revision: it jumps ahead without any write, and compacts there. Call the
// revisions after copied, up to compacted, the gap. Real writes in the gap normally leave a key
// with such a revision, and a bump leaves none. So a source without such a key is refused in
// two cases:
//   - The gap has at least minBump revisions that no known put explains.
//   - It has at least minLossyBump of them, and the source lacks a key that is newer than all which
//     both sides share.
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
	// lost is the highest create revision among the copy's keys that the source lacks. A key with a
	// lease may have expired, so it counts only if exact is set.
	lost int64
	// hasGapWrite says that a key of the source has a create or mod revision in the gap.
	hasGapWrite bool
	// puts counts the source's puts since the copy's revision, as far as the keys' versions
	// show them.
	puts int64
	// lastPut is the highest mod revision among the copy's keys.
	lastPut int64
	// wentOn says that a key was written fewer than minBump revisions after the copy's revision,
	// and so before any bump.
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
// has kept the copy's last put. Call it after the last key.
//
// One proof is that the key of that put is unchanged at the source. The other is a write with a
// later revision that comes before a bump: it was made before the recovery, so the surviving
// history reaches beyond the copy's. Without a bump, a later write proves nothing, because it may
// have been made after the loss.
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
