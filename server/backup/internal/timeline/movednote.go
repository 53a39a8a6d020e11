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

// A cluster whose disks are reverted to before a move of the backup knows only the old location,
// which agrees with those disks. So a timeline that the backup leaves gets a note that names the
// next location. A cluster that finds a note which its own catalog does not explain has lost that
// move.
//
// The nodes only report the location. They do not go there, because a bucket must not be able to
// direct them, with their credentials, to any server.

// leaveNote tells the former location t that the backup has gone on with the settings next.
func (l *FormerLocations) leaveNote(ctx context.Context, t *local.Target, next catalog.Backup) error {
	if err := CheckNotShutOut(ctx, t, l.Host.View(), l.Host.NodeID()); err != nil {
		return err
	}
	// A clone that moves its backup away must not tell its original's folder so.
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

// showsLostMove reports whether the note tells of a move that the catalog lacks.
func showsLostMove(note records.MovedNote, view *catalog.View) bool {
	locations := local.LocationsOf(view)
	left := slices.IndexFunc(locations, func(b catalog.Backup) bool { return b.Series == note.Left })
	// The timelines of a location are compared once the backup is there, whichever way has led to
	// it.
	wentThere := func(b catalog.Backup) bool { return contents.IsAt(b, note.To, note.Endpoint) }
	return !wentThere(view.Backup()) && (left < 0 || !slices.ContainsFunc(locations[left+1:], wentThere))
}

// addLostMoves adds an entry to record for each note in timeline that shows a lost move.
//
// Gap: the backup moves and returns, and the disks are then reverted to before the move. The
// location in between has a note that names the first place, so the warning goes on to name that
// one. It ends when an operator settles it.
func (s *lossSearch) addLostMoves(ctx context.Context, b bucket.Bucket, timeline contents.FoundTimeline, record *missingWritesRecord) error {
	notes, err := contents.ReadMovedNotes(ctx, b, timeline)
	for _, key := range slices.Sorted(maps.Keys(notes)) {
		note := notes[key]
		// A move and a return are no loss to a cluster that was restored from this timeline. But
		// one that is reverted may lack a keyspace that was set aside in between, and so has not
		// returned.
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
