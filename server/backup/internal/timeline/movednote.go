package timeline

import (
	"bytes"
	"cmp"
	"context"
	"maps"
	"slices"

	"flotilla/catalog"
	"flotilla/server/backup/bucket"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/local"
	"flotilla/server/backup/internal/records"
)

// If a cluster's disks are reverted to before a move of the backup, it knows only the old location,
// which agrees with those disks. So the timeline that the backup leaves gets a note that names the
// next location. A note that the cluster's own catalog does not explain shows that the cluster lost
// that move.
//
// The nodes only report the location. They do not connect to it, because a bucket must not be able
// to direct them, with their credentials, to an arbitrary server.

// leaveNote records at the former location t that the backup continued with the settings next.
func (l *FormerLocations) leaveNote(ctx context.Context, t *local.Target, next catalog.Backup) error {
	if err := CheckNotShutOut(ctx, t, l.Host.View(), l.Host.NodeID()); err != nil {
		return err
	}
	// A clone that moves its backup away must not leave a note in its original's folder.
	if err := l.heartbeats.awaitFolder(ctx, t); err != nil {
		return err
	}
	timeline, _ := records.ParseID(next.Timeline)
	note := records.MovedNote{
		Left:     t.Settings.Series,
		To:       next.To,
		Endpoint: next.Endpoint,
		Timeline: cmp.Or(timeline, l.Cluster()),
	}
	return t.Bucket.Put(ctx, records.MovedKey(t.TimelineID, note.Left, next.Series), bytes.NewReader(note.Encode()))
}

// showsLostMove reports whether the note describes a move that is missing from the catalog.
func showsLostMove(note records.MovedNote, view *catalog.View) bool {
	locations := local.LocationsOf(view)
	left := slices.IndexFunc(locations, func(b catalog.Backup) bool { return b.Series == note.Left })
	// Once the backup is at a location, the timelines there are compared, however it got there.
	wentThere := func(b catalog.Backup) bool { return contents.IsAt(b, note.To, note.Endpoint) }
	return !wentThere(view.Backup()) && (left < 0 || !slices.ContainsFunc(locations[left+1:], wentThere))
}

// addLostMoves adds an entry to record for each note in timeline that shows a lost move.
//
// Gap: the backup moves and returns, and the disks are then reverted to before the move. The
// location in between contains a note that names the first location, so the warning continues to
// name that one. It ends when an operator settles it.
func (s *lossSearch) addLostMoves(
	ctx context.Context,
	b bucket.Bucket,
	timeline contents.FoundTimeline,
	record *missingWritesRecord,
) error {
	notes, err := contents.ReadMovedNotes(ctx, b, timeline)
	for _, key := range slices.Sorted(maps.Keys(notes)) {
		note := notes[key]
		// A move and a return are no loss to a cluster that was restored from this timeline. But a
		// reverted cluster may be missing a keyspace that was set aside in between, and so did not
		// return.
		mayMatter := timeline.Cluster == s.Cluster() || note.Left == timeline.Latest.Series
		if mayMatter && showsLostMove(note, s.Host.View()) {
			record.add(records.MissingWritesEntry{
				Timeline:  note.Timeline,
				Location:  note.To,
				Endpoint:  note.Endpoint,
				Note:      key,
				Confirmed: true,
				Uncertain: true,
			})
		}
	}
	return err
}
