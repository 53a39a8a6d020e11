package link

import "go.etcd.io/etcd/api/v3/mvccpb"

// lineage checks whether a source still has the history that its copy has replayed, or was restored
// from a backup and has lost part of it. The copy is the keyspace that follows the source. lineage
// is used when the source has compacted the revisions that could be compared directly, so only its
// current keys are left as evidence. Call addSourceKey for each key of the source, addMissingKey
// for each key that only the copy has, and then result.
//
// The first rule looks at single keys. A key's create revision, mod revision and version (its
// number of puts) tell part of its past. Up to the copy's revision, that past must agree with the
// copy, or the histories certainly differ. For example, if the copy is at revision 100, it must
// have every key of the source that was created at revision 90.
//
// But a key that a restore has lost looks like one that was deleted, so a second rule looks for
// traces of a restore. A restore can bump the revision: the revision jumps ahead without any write,
// and the history is compacted there. Call the revisions after the copy's revision, up to the
// source's compact revision, the gap. Real writes in the gap normally leave some key with a
// revision in the gap, and a bump leaves none. So a source without such a key is refused in
// two cases:
//   - The gap has at least minBump (500,000) revisions that no known put explains.
//   - It has at least minLossyBump (100) such revisions, and the source lacks a key of the copy
//     that is newer than every key which both sides share.
//
// For example, with the copy at revision 100 and the source compacted at 1,000:
//
//	revisions   1 to 100           101 to 1,000          from 1,001 on
//	            both sides' past   the gap               the source's history
//	evidence    the first rule     the second rule       none
//
// When in doubt, lineage refuses. A wrong refusal costs an administrator one command. A wrong
// approval could overwrite the copy, which may be the only place that still has the lost data.
type lineage struct {
	// copyRevision is the revision of the copy, and compacted is the source's compact revision.
	copyRevision, compacted int64
	// exact is set if the source's keys are read as of copyRevision. None of the copy's keys may
	// then be missing.
	exact bool

	// newestUnchanged is the most recently written key that is the same on both sides.
	newestUnchanged *mvccpb.KeyValue
	// lastCommon is the last revision that both sides are known to have in common. It is the
	// highest mod revision of an unchanged key, or create revision of a key that the source has
	// updated.
	lastCommon int64
	// newestMissing is the highest create revision among the copy's keys that the source lacks. A
	// key with a lease may have expired, so it counts only if exact is set.
	newestMissing int64
	// hasGapWrite says that a key of the source has a create or mod revision in the gap.
	hasGapWrite bool
	// puts counts the source's puts since the copy's revision, as far as the keys' versions
	// show them.
	puts int64
	// lastPut is the highest mod revision among the copy's keys. The caller sets it, and only
	// hasLastWrite needs it.
	lastPut int64
	// wroteBeforeBump is set if the source has written a key after the copy's revision, but fewer
	// than minBump revisions after it. That write must have come before any bump.
	wroteBeforeBump bool
}

// addSourceKey examines theirs, a key of the source. ours is the same key in the copy, or nil. It
// returns an error if the two cannot have the same past.
func (l *lineage) addSourceKey(ours, theirs *mvccpb.KeyValue) error {
	l.noteWrite(theirs.CreateRevision)
	l.noteWrite(theirs.ModRevision)
	switch {
	case theirs.CreateRevision > l.copyRevision: // created after the copy
		l.puts += theirs.Version
	case ours == nil || ours.CreateRevision != theirs.CreateRevision:
		// The key existed at the copy's revision, so the copy should have it.
		return restoredf("it has a key from revision %d that did not exist at revision %d of the copy",
			theirs.CreateRevision, l.copyRevision)
	case theirs.ModRevision > l.copyRevision && theirs.Version > ours.Version:
		// The key was updated after the copy. A revision puts a key at most once, so more puts than
		// revisions show that some were made before the copy's revision, in another history.
		if theirs.Version-ours.Version > theirs.ModRevision-l.copyRevision {
			return restoredf("the key that was written at revision %d has more versions there than revisions have passed",
				ours.ModRevision)
		}
		l.puts += theirs.Version - ours.Version
		l.lastCommon = max(l.lastCommon, ours.CreateRevision)
	case theirs.ModRevision != ours.ModRevision || theirs.Version != ours.Version:
		// The two sides differ, and no update after the copy's revision explains that.
		return restoredf("the key that was written at revision %d has another history there", ours.ModRevision)
	case ours.ModRevision > l.newestUnchanged.GetModRevision(): // unchanged
		l.newestUnchanged = ours
		l.lastCommon = max(l.lastCommon, ours.ModRevision)
	}
	return nil
}

// noteWrite records that the source has written a key at revision. Only the writes after the copy's
// revision are of interest.
func (l *lineage) noteWrite(revision int64) {
	if revision <= l.copyRevision {
		return
	}
	if revision <= l.compacted {
		l.hasGapWrite = true
	}
	if revision < l.copyRevision+minBump {
		l.wroteBeforeBump = true
	}
}

// addMissingKey records a key of the copy that the source lacks, or has created again.
func (l *lineage) addMissingKey(ours *mvccpb.KeyValue) {
	if ours.Lease == 0 || l.exact {
		l.newestMissing = max(l.newestMissing, ours.CreateRevision)
	}
}

// hasLastWrite reports whether the keys of a source that was recovered or restored prove that it
// has kept the copy's last put. Call it after the last key.
//
// There are two proofs:
//   - The key of that put is unchanged at the source.
//   - The source has bumped its revision, and has a write between the copy's revision and the bump.
//     That write was made before the recovery, so the history that survived reaches beyond
//     the copy's.
//
// Without a bump, a later write proves nothing, because it may have been made after the loss.
func (l *lineage) hasLastWrite() bool {
	bumped := l.compacted-l.copyRevision >= minBump
	return l.newestUnchanged.GetModRevision() == l.lastPut || (bumped && l.wroteBeforeBump)
}

// result returns an error if the source seems to have been restored, by the second rule, or if
// exact is set and a key is missing. Call it after the last key.
func (l *lineage) result() error {
	if l.exact && l.newestMissing > 0 {
		return restoredf("it lacks a key that was created at revision %d", l.newestMissing)
	}
	if l.seemsBumped() {
		return restoredf("it seems to have skipped the revisions from %d to %d, since none of its keys was written in them",
			l.copyRevision+1, l.compacted)
	}
	return nil
}

// seemsBumped applies the second rule: it reports whether the gap looks like the jump of a restore.
//
// For example, the copy is at revision 100, the source has compacted at 1,000, and its keys show 50
// puts since revision 100. Then 850 revisions are unexplained, which is between minLossyBump and
// minBump. So the source is refused only if it lacks a key that the copy got after lastCommon.
func (l *lineage) seemsBumped() bool {
	if l.hasGapWrite {
		return false
	}
	unexplained := l.compacted - l.copyRevision - l.puts
	if unexplained >= minBump {
		return true
	}
	lacksNewestKey := l.newestMissing > l.lastCommon
	return unexplained >= minLossyBump && lacksNewestKey
}
