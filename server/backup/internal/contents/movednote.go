package contents

import (
	"context"
	"crypto/sha256"
	"fmt"
	"maps"
	"slices"

	"flotilla/internal/admin/ops"
	"flotilla/raft/wire"
	"flotilla/server/backup/bucket"
	"flotilla/server/backup/internal/records"
)

// ListEarlierFolder returns the objects in a timeline's records.EarlierFolder.
func ListEarlierFolder(
	ctx context.Context,
	b bucket.Bucket,
	timeline wire.ClusterID,
) (objects []bucket.Object, _ error) {
	for o, err := range b.List(ctx, records.EarlierFolder(timeline)) {
		if err != nil {
			return nil, err
		}
		objects = append(objects, o)
	}
	return objects, nil
}

// FetchEarlier downloads an object of the records.EarlierFolder. It returns nothing if the size
// alone shows that the object is damaged.
func FetchEarlier(ctx context.Context, b bucket.Bucket, o bucket.Object) ([]byte, error) {
	if o.Size <= sha256.Size || o.Size > records.MaxMissingWritesBytes {
		return nil, nil
	}
	object, err := Fetch(ctx, b, o.Key, 0, o.Size)
	if err != nil {
		return nil, fmt.Errorf("read %s: %w", o.Key, err)
	}
	return object, nil
}

// Moved returns a warning if the backup continued at another location after the timeline that r
// reads, and otherwise "".
func (r *Reader) Moved(ctx context.Context) (warning string, _ error) {
	notes, err := ReadMovedNotes(ctx, r.Bucket, r.Found)
	for _, key := range slices.Sorted(maps.Keys(notes)) {
		if note := notes[key]; note.Left == r.Found.Latest.Series {
			next := ops.MissingWrites{
				Moved:    true,
				Timeline: note.Timeline.String(),
				Location: note.To,
				Endpoint: note.Endpoint,
			}
			warning = fmt.Sprintf("the backup was moved away from here, "+
				"so later writes may be at its next location: look with `%s`",
				next.Command())
		}
	}
	return warning, err
}

// ReadMovedNotes returns the notes of a timeline by their keys.
func ReadMovedNotes(
	ctx context.Context,
	b bucket.Bucket,
	timeline FoundTimeline,
) (map[string]records.MovedNote, error) {
	objects, err := ListEarlierFolder(ctx, b, timeline.ID)
	if err != nil {
		return nil, err
	}
	notes := map[string]records.MovedNote{}
	for _, o := range objects {
		if o.Key == records.MissingWritesKey(timeline.ID) {
			continue
		}
		object, err := FetchEarlier(ctx, b, o)
		if err != nil {
			return nil, err
		}
		if note, isIntact := records.DecodeMovedNote(object); isIntact {
			notes[o.Key] = note
		}
	}
	return notes, nil
}
