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

// A cluster whose disks are reverted to before a move of the backup knows only the old place, which
// agrees with those disks. So a life that the backup leaves gets a note that names the next place.
// A cluster that finds a note which its own catalog does not explain has lost that move.
//
// The nodes only report the place. They do not go there, because a bucket must not be able to
// direct them, with their credentials, to any server.

// placesOf returns the former places of the backup, followed by the present one.
func placesOf(view *catalog.View) (places []catalog.Backup) {
	for _, f := range view.FormerBackups() {
		places = append(places, catalog.Backup{
			To:          f.To,
			Endpoint:    f.Endpoint,
			Region:      f.Region,
			Credentials: f.Credentials,
			Life:        f.Life,
			Series:      f.Series,
		})
	}
	return append(places, view.Backup())
}

// isAt reports whether the settings b name that place, however they spell it.
func isAt(b catalog.Backup, to, endpoint string) bool {
	return bucketLocationOf(b).Place() == bucket.Location{URL: to, Endpoint: endpoint}.Place()
}

// leaveNote tells the former place t that the backup has gone on with the settings next.
func (s *Shipper) leaveNote(ctx context.Context, t *target, next catalog.Backup) error {
	if err := t.checkNotShutOut(ctx, s.host.View(), s.host.NodeID()); err != nil {
		return err
	}
	// A clone that moves its backup away must not tell its original's folder so.
	if err := s.awaitFolder(ctx, t); err != nil {
		return err
	}
	life, _ := records.ParseID(next.Life)
	note := records.MovedNote{
		Left:     t.settings.Series,
		To:       next.To,
		Endpoint: next.Endpoint,
		Life:     cmp.Or(life, s.cluster()),
	}
	return t.bucket.Put(ctx, records.MovedKey(t.lifeID, note.Left, next.Series), bytes.NewReader(note.Encode()))
}

// Moved returns a warning if the backup has gone on at another place after the life that r reads,
// and otherwise "".
func (r *Reader) Moved(ctx context.Context) (warning string, _ error) {
	notes, err := readMovedNotes(ctx, r.bucket, r.life)
	for _, key := range slices.Sorted(maps.Keys(notes)) {
		if note := notes[key]; note.Left == r.life.latest.Series {
			warning = fmt.Sprintf("the backup was moved away from here, so later writes may be at its next location: look with `%s`",
				ops.Lacking{Moved: true, Life: note.Life.String(), Place: note.To, Endpoint: note.Endpoint}.Command())
		}
	}
	return warning, err
}

// readMovedNotes returns the notes of a life by their keys.
func readMovedNotes(ctx context.Context, b bucket.Bucket, life foundLife) (map[string]records.MovedNote, error) {
	objects, err := listEarlierFolder(ctx, b, life.id)
	if err != nil {
		return nil, err
	}
	notes := map[string]records.MovedNote{}
	for _, o := range objects {
		if o.Key == records.LackingKey(life.id) {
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
	places := placesOf(view)
	left := slices.IndexFunc(places, func(b catalog.Backup) bool { return b.Series == note.Left })
	// The lives of a place are compared once the backup is there, whichever way has led to it.
	wentThere := func(b catalog.Backup) bool { return isAt(b, note.To, note.Endpoint) }
	return !wentThere(view.Backup()) && (left < 0 || !slices.ContainsFunc(places[left+1:], wentThere))
}

// addLostMoves adds an entry to record for each note in life that shows a lost move.
//
// Gap: the backup moves and returns, and the disks are then reverted to before the move. The place
// in between has a note that names the first place, so the warning goes on to name that one. It
// ends when an operator settles it.
func (s *Shipper) addLostMoves(ctx context.Context, b bucket.Bucket, life foundLife, record *lackingRecord) error {
	notes, err := readMovedNotes(ctx, b, life)
	for _, key := range slices.Sorted(maps.Keys(notes)) {
		note := notes[key]
		// A move and a return are no loss to a cluster that was restored from this life. But one
		// that is reverted may lack a keyspace that was set aside in between, and so has not
		// returned.
		mayMatter := life.cluster == s.cluster() || note.Left == life.latest.Series
		if mayMatter && showsLostMove(note, s.host.View()) {
			record.add(records.LackingEntry{
				Life:      note.Life,
				Place:     note.To,
				Endpoint:  note.Endpoint,
				Note:      key,
				Lacks:     true,
				Uncertain: true,
			})
		}
	}
	return err
}
