package backup

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"

	"flotilla/catalog"
	"flotilla/internal/admin/ops"
	"flotilla/server/backup/bucket"
	"flotilla/server/backup/internal/records"
)

// A cluster whose disks are reverted to before a move of the backup knows only the old location,
// which agrees with those disks. So a timeline that the backup leaves gets a note that names the
// next location. A cluster that finds a note which its own catalog does not explain has lost that
// move.
//
// The nodes only report the location. They do not go there, because a bucket must not be able to
// direct them, with their credentials, to any server.

// locationsOf returns the former places of the backup, followed by the present one.
func locationsOf(view *catalog.View) (locations []catalog.Backup) {
	for _, f := range view.FormerBackups() {
		locations = append(locations, catalog.Backup{
			To:          f.To,
			Endpoint:    f.Endpoint,
			Region:      f.Region,
			Credentials: f.Credentials,
			Timeline:    f.Timeline,
			Series:      f.Series,
		})
	}
	return append(locations, view.Backup())
}

// isAt reports whether the settings b name that location, however they spell it.
func isAt(b catalog.Backup, to, endpoint string) bool {
	return bucketLocationOf(b).Canonical() == bucket.Location{URL: to, Endpoint: endpoint}.Canonical()
}

// leaveNote tells the former location t that the backup has gone on with the settings next.
func (l *FormerLocations) leaveNote(ctx context.Context, t *target, next catalog.Backup) error {
	if err := checkNotShutOut(ctx, t, l.host.View(), l.host.NodeID()); err != nil {
		return err
	}
	// A clone that moves its backup away must not tell its original's folder so.
	if err := l.heartbeats.awaitFolder(ctx, t); err != nil {
		return err
	}
	timeline, _ := records.ParseID(next.Timeline)
	note := records.MovedNote{
		Left:     t.settings.Series,
		To:       next.To,
		Endpoint: next.Endpoint,
		Timeline: cmp.Or(timeline, l.cluster()),
	}
	return t.bucket.Put(ctx, records.MovedKey(t.timelineID, note.Left, next.Series), bytes.NewReader(note.Encode()))
}

// Moved returns a warning if the backup has gone on at another location after the timeline that r
// reads, and otherwise "".
func (r *Reader) Moved(ctx context.Context) (warning string, _ error) {
	notes, err := readMovedNotes(ctx, r.bucket, r.found)
	for _, key := range slices.Sorted(maps.Keys(notes)) {
		if note := notes[key]; note.Left == r.found.latest.Series {
			warning = fmt.Sprintf("the backup was moved away from here, so later writes may be at its next location: look with `%s`",
				ops.MissingWrites{Moved: true, Timeline: note.Timeline.String(), Location: note.To, Endpoint: note.Endpoint}.Command())
		}
	}
	return warning, err
}

// readMovedNotes returns the notes of a timeline by their keys.
func readMovedNotes(ctx context.Context, b bucket.Bucket, timeline foundTimeline) (map[string]records.MovedNote, error) {
	objects, err := listEarlierFolder(ctx, b, timeline.id)
	if err != nil {
		return nil, err
	}
	notes := map[string]records.MovedNote{}
	for _, o := range objects {
		if o.Key == records.MissingWritesKey(timeline.id) {
			continue
		}
		object, err := fetchEarlier(ctx, b, o)
		if err != nil {
			return nil, err
		}
		if note, isIntact := records.DecodeMovedNote(object); isIntact {
			notes[o.Key] = note
		}
	}
	return notes, nil
}

// showsLostMove reports whether the note tells of a move that the catalog lacks.
func showsLostMove(note records.MovedNote, view *catalog.View) bool {
	locations := locationsOf(view)
	left := slices.IndexFunc(locations, func(b catalog.Backup) bool { return b.Series == note.Left })
	// The timelines of a location are compared once the backup is there, whichever way has led to
	// it.
	wentThere := func(b catalog.Backup) bool { return isAt(b, note.To, note.Endpoint) }
	return !wentThere(view.Backup()) && (left < 0 || !slices.ContainsFunc(locations[left+1:], wentThere))
}

// addLostMoves adds an entry to record for each note in timeline that shows a lost move.
//
// Gap: the backup moves and returns, and the disks are then reverted to before the move. The
// location in between has a note that names the first place, so the warning goes on to name that
// one. It ends when an operator settles it.
func (s *lossSearch) addLostMoves(ctx context.Context, b bucket.Bucket, timeline foundTimeline, record *missingWritesRecord) error {
	notes, err := readMovedNotes(ctx, b, timeline)
	for _, key := range slices.Sorted(maps.Keys(notes)) {
		note := notes[key]
		// A move and a return are no loss to a cluster that was restored from this timeline. But
		// one that is reverted may lack a keyspace that was set aside in between, and so has not
		// returned.
		mayMatter := timeline.cluster == s.cluster() || note.Left == timeline.latest.Series
		if mayMatter && showsLostMove(note, s.host.View()) {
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
