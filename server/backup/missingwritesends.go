package backup

import (
	"context"
	"maps"
	"slices"

	"flotilla/catalog"
	"flotilla/internal/format/stage"
	"flotilla/raft/wire"
	"flotilla/server/backup/internal/records"
)

// This file lists where the groups of an earlier timeline end, which is the first step of
// missingwrites.go.

// keyspaceEnds returns the end of each keyspace in a timeline, by name and then oldest first.
// isWhole is false if some pack could not be read.
func (s *lossSearch) keyspaceEnds(ctx context.Context, r *Reader) (ends map[string][]groupEnd, isWhole bool, _ error) {
	defer s.indexes.share(r)()
	ends = map[string][]groupEnd{}
	err := r.eachKeyspace(ctx, "", newestState, func(history *History) error {
		end := history.findEnd()
		end.owner = nameOwnerOf(nil, history)
		ends[end.last.Name] = append(ends[end.last.Name], end)
		return nil
	})
	for _, namesakes := range ends {
		slices.SortFunc(namesakes, func(a, b groupEnd) int { return compareOwners(a.owner, b.owner) })
	}
	return ends, len(r.unreadable) == 0, err
}

// isTemporaryName reports whether ends has name only as that of a successor, which an old version
// has shipped before it got its real one. A tenant may have chosen such a name too, but then no
// other name has its group.
func isTemporaryName(ends map[string][]groupEnd, name string) bool {
	if !stage.IsSuccessorName(name) {
		return false
	}
	isOfSameGroup := func(end groupEnd) bool { return end.last.Group == ends[name][0].last.Group }
	for other, namesakes := range ends {
		if stage.MayBeSuccessorOf(name, other) && slices.ContainsFunc(namesakes, isOfSameGroup) {
			return true
		}
	}
	return false
}

// endOfEntry returns the end among ends that e describes, or zero.
func endOfEntry(ends map[string][]groupEnd, e records.MissingWritesEntry) groupEnd {
	for _, end := range ends[e.End.Name] {
		if end.last.Group == e.End.Group {
			return end
		}
	}
	return groupEnd{}
}

// listEnds returns an undecided entry for each group that was written to in a timeline, and was
// still wanted at its end.
func (s *lossSearch) listEnds(ctx context.Context, t *target, timeline foundTimeline) (entries []records.MissingWritesEntry, _ error) {
	common, err := s.describeTimeline(ctx, t, timeline)
	if err != nil {
		return nil, err
	}
	if common.Reverted {
		entries = append(entries, common)
	}

	r := NewReader(t.bucket, timeline.id)
	ends, _, err := s.keyspaceEnds(ctx, r)
	if err != nil {
		return nil, err
	}
	record, _, err := readMissingWritesRecord(ctx, t.bucket, timeline.id)
	if err != nil {
		return nil, err
	}
	for _, name := range slices.Sorted(maps.Keys(ends)) {
		if !isTemporaryName(ends, name) {
			entries = append(entries, wantedEnds(common, ends[name], record.Kept)...)
		}
	}

	err = r.eachSnapshotHistory(ctx, records.GroupsFolder(timeline.id), newestState, func(history *History) error {
		end := history.findEnd()
		if end.deleted || end.last.Group == wire.MetadataGroup {
			return nil
		}
		if last := r.lastCommandOfSnapshot(ctx, end.last); last.Index != 0 {
			e := common
			e.End, e.Term = end.last.Extent, last.Term
			e.End.To = last.Index
			entries = append(entries, e)
		}
		return ctx.Err()
	})
	return entries, err
}

// describeTimeline returns an undecided entry with the fields that all entries of a timeline share.
func (s *lossSearch) describeTimeline(ctx context.Context, t *target, timeline foundTimeline) (records.MissingWritesEntry, error) {
	view := s.host.View()
	leftAfterRevert, err := wasLeftAfterRevert(ctx, t.bucket, timeline.id)
	if err != nil {
		return records.MissingWritesEntry{}, err
	}
	unchecked, _, err := uncheckedForks(ctx, t.bucket, timeline.id, view.Recovery().Forks)
	if err != nil {
		return records.MissingWritesEntry{}, err
	}

	e := records.MissingWritesEntry{Timeline: timeline.id, Undecided: true}
	e.Own = slices.ContainsFunc(view.FormerBackups(), func(f catalog.FormerBackup) bool {
		return f.Series == timeline.latest.Series
	})
	e.SameCluster = timeline.id == t.timelineID || timeline.cluster == s.cluster()
	// A recovery of group 0 marks the folder as forked too, before it notes why.
	e.Reverted = e.SameCluster && leftAfterRevert && len(unchecked) == 0
	return e, nil
}

// keptAfter brings missingWritesRecord.Kept up to date. A keyspace leaves it only by a deletion
// that is surely of this timeline. Reverted disks merely lack it, and a recovery may be about to
// leave the timeline.
func (w *MissingWrites) keptAfter(was []wire.GroupID) []wire.GroupID {
	view := w.host.View()
	kept := slices.DeleteFunc(slices.Clone(was), func(id wire.GroupID) bool {
		return isDeleted(view, id) && w.reconciler.isReconciled(view) && w.forks.knownHistory().Fork == ""
	})
	for g := range view.Live() {
		if g.IsKept() && g.Stage().HasLostName() && !slices.Contains(kept, g.ID) {
			kept = append(kept, g.ID)
		}
	}
	return kept
}

// wantedEnds returns entries for the keyspaces that have had one name, oldest first. It takes the
// last of them, and those that were kept. The others were deleted or replaced on purpose.
func wantedEnds(
	common records.MissingWritesEntry,
	namesakes []groupEnd,
	kept []wire.GroupID,
) (entries []records.MissingWritesEntry) {
	var youngest wire.GroupID
	for _, end := range namesakes {
		youngest = max(youngest, end.last.Group)
	}
	for i, end := range namesakes {
		e := common
		e.End = end.last.Extent
		e.End.Revision = end.revision
		e.Kept = slices.Contains(kept, e.End.Group)
		e.Superseded = i < len(namesakes)-1
		// The order goes by times. If a clock was wrong, the youngest group was really the last.
		isWanted := !e.Superseded || e.Kept || e.End.Group == youngest
		if isWanted && !end.deleted && end.revision > EmptyRevision {
			entries = append(entries, e)
		}
	}
	return entries
}

// dropVanished removes the entries whose data is no longer in the bucket.
func (s *lossSearch) dropVanished(ctx context.Context, t *target, record *missingWritesRecord) error {
	// A mount point without its volume would look as if everything had vanished.
	if _, exists, err := readMissingWritesRecord(ctx, t.bucket, t.timelineID); err != nil || !exists {
		return err
	}
	for _, timeline := range record.timelinesHere() {
		has, err := hasHistory(ctx, t.bucket, timeline)
		if err != nil {
			return err
		}
		ends, isWhole := map[string][]groupEnd{}, true
		if has {
			ends, isWhole, err = s.keyspaceEnds(ctx, NewReader(t.bucket, timeline))
			if err != nil {
				return err
			}
		}
		record.Entries = slices.DeleteFunc(record.Entries, func(e records.MissingWritesEntry) bool {
			isThere := endOfEntry(ends, e).revision > EmptyRevision || (e.End.Name == "" && has)
			return e.Timeline == timeline && e.Location == "" && isWhole && !isThere
		})
	}
	return nil
}
