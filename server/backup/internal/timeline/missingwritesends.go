package timeline

import (
	"context"
	"maps"
	"slices"

	"flotilla/catalog"
	"flotilla/internal/format/stage"
	"flotilla/raft/wire"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/local"
	"flotilla/server/backup/internal/records"
)

// The first step in finding missing writes is to list where the groups of an earlier timeline end.

// keyspaceEnds returns the end of each keyspace in a timeline, by name and then oldest first.
// isWhole is false if some pack could not be read.
func (s *lossSearch) keyspaceEnds(
	ctx context.Context,
	r *contents.Reader,
) (ends map[string][]contents.GroupEnd, isWhole bool, _ error) {
	defer s.Indexes.Share(r)()
	ends = map[string][]contents.GroupEnd{}
	err := r.EachKeyspace(ctx, "", contents.NewestState, func(history *contents.History) error {
		end := history.FindEnd()
		end.Owner = contents.NameOwnerOf(nil, history)
		ends[end.Last.Name] = append(ends[end.Last.Name], end)
		return nil
	})
	for _, namesakes := range ends {
		slices.SortFunc(namesakes, func(a, b contents.GroupEnd) int { return contents.CompareOwners(a.Owner, b.Owner) })
	}
	return ends, len(r.Unreadable) == 0, err
}

// isTemporaryName reports whether name is only the temporary name of a successor, which an old
// release uploaded before the successor got its real name. A tenant may have chosen such a name
// too, but then its group appears under no other name.
func isTemporaryName(ends map[string][]contents.GroupEnd, name string) bool {
	if !stage.IsSuccessorName(name) {
		return false
	}
	isOfSameGroup := func(end contents.GroupEnd) bool { return end.Last.Group == ends[name][0].Last.Group }
	for other, namesakes := range ends {
		if stage.MayBeSuccessorOf(name, other) && slices.ContainsFunc(namesakes, isOfSameGroup) {
			return true
		}
	}
	return false
}

// endOfEntry returns the end among ends that e describes, or zero.
func endOfEntry(ends map[string][]contents.GroupEnd, e records.MissingWritesEntry) contents.GroupEnd {
	for _, end := range ends[e.End.Name] {
		if end.Last.Group == e.End.Group {
			return end
		}
	}
	return contents.GroupEnd{}
}

// listEnds returns an undecided entry for each group that was written to in a timeline, and was
// still wanted at its end.
func (s *lossSearch) listEnds(
	ctx context.Context,
	t *local.Target,
	timeline contents.FoundTimeline,
) (entries []records.MissingWritesEntry, _ error) {
	common, err := s.describeTimeline(ctx, t, timeline)
	if err != nil {
		return nil, err
	}
	if common.Reverted {
		entries = append(entries, common)
	}

	r := contents.NewReader(t.Bucket, timeline.ID)
	ends, _, err := s.keyspaceEnds(ctx, r)
	if err != nil {
		return nil, err
	}
	record, _, err := readMissingWritesRecord(ctx, t.Bucket, timeline.ID)
	if err != nil {
		return nil, err
	}
	for _, name := range slices.Sorted(maps.Keys(ends)) {
		if !isTemporaryName(ends, name) {
			entries = append(entries, wantedEnds(common, ends[name], record.Kept)...)
		}
	}

	addSnapshot := func(history *contents.History) error {
		end := history.FindEnd()
		if end.Deleted || end.Last.Group == wire.MetadataGroup {
			return nil
		}
		if last := r.LastCommandOfSnapshot(ctx, end.Last); last.Index != 0 {
			e := common
			e.End, e.Term = end.Last.Extent, last.Term
			e.End.To = last.Index
			entries = append(entries, e)
		}
		return ctx.Err()
	}
	err = r.EachSnapshotHistory(ctx, records.GroupsFolder(timeline.ID), contents.NewestState, addSnapshot)
	return entries, err
}

// describeTimeline returns an undecided entry with the fields that all entries of a timeline share.
func (s *lossSearch) describeTimeline(
	ctx context.Context,
	t *local.Target,
	timeline contents.FoundTimeline,
) (records.MissingWritesEntry, error) {
	view := s.Host.View()
	leftAfterRevert, err := contents.WasLeftAfterRevert(ctx, t.Bucket, timeline.ID)
	if err != nil {
		return records.MissingWritesEntry{}, err
	}
	unchecked, _, err := uncheckedForks(ctx, t.Bucket, timeline.ID, view.Recovery().Forks)
	if err != nil {
		return records.MissingWritesEntry{}, err
	}

	e := records.MissingWritesEntry{Timeline: timeline.ID, Undecided: true}
	e.Own = slices.ContainsFunc(view.FormerBackups(), func(f catalog.FormerBackup) bool {
		return f.Series == timeline.Latest.Series
	})
	e.SameCluster = timeline.ID == t.TimelineID || timeline.Cluster == s.Cluster()
	// A recovery of group 0 also marks the folder as forked, before it records why. So the marker
	// means a revert only if no recovery is left to explain it.
	e.Reverted = e.SameCluster && leftAfterRevert && len(unchecked) == 0
	return e, nil
}

// wantedEnds returns entries for namesakes, the keyspaces that owned one name, oldest first. It
// selects the last of them, and those that were kept. The others were deleted or replaced on
// purpose.
func wantedEnds(
	common records.MissingWritesEntry,
	namesakes []contents.GroupEnd,
	kept []wire.GroupID,
) (entries []records.MissingWritesEntry) {
	var youngest wire.GroupID
	for _, end := range namesakes {
		youngest = max(youngest, end.Last.Group)
	}
	for i, end := range namesakes {
		e := common
		e.End = end.Last.Extent
		e.End.Revision = end.Revision
		e.Kept = slices.Contains(kept, e.End.Group)
		e.Superseded = i < len(namesakes)-1
		// The namesakes are ordered by time. If a clock was wrong, the youngest group was really
		// the last.
		isWanted := !e.Superseded || e.Kept || e.End.Group == youngest
		if isWanted && !end.Deleted && end.Revision > contents.EmptyRevision {
			entries = append(entries, e)
		}
	}
	return entries
}

// dropVanished removes the entries whose data is no longer in the bucket.
func (s *lossSearch) dropVanished(ctx context.Context, t *local.Target, record *missingWritesRecord) error {
	// A mount point without its volume would look as if everything had vanished.
	if _, exists, err := readMissingWritesRecord(ctx, t.Bucket, t.TimelineID); err != nil || !exists {
		return err
	}
	for _, timeline := range record.timelinesHere() {
		has, err := contents.HasHistory(ctx, t.Bucket, timeline)
		if err != nil {
			return err
		}
		ends, isWhole := map[string][]contents.GroupEnd{}, true
		if has {
			ends, isWhole, err = s.keyspaceEnds(ctx, contents.NewReader(t.Bucket, timeline))
			if err != nil {
				return err
			}
		}
		record.Entries = slices.DeleteFunc(record.Entries, func(e records.MissingWritesEntry) bool {
			isThere := endOfEntry(ends, e).Revision > contents.EmptyRevision || (e.End.Name == "" && has)
			return e.Timeline == timeline && e.Location == "" && isWhole && !isThere
		})
	}
	return nil
}
