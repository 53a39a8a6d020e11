package contents

import (
	"context"
	"slices"
	"time"

	"flotilla/catalog"
	"flotilla/server/backup/internal/records"
)

// expiryCheck tells a group whose data expired from one whose data is lost. The retention removes
// all data of a group only when the marker of its deletion (records.KindEnded) is older than the
// retention period. It removes that marker too, but the inventory or an intent still records its
// time.
type expiryCheck struct {
	reader *Reader
	// view is a catalog, or nil if none can be read.
	view *catalog.View
	// intents is nil until they are needed, which is only if a deleted group has no data.
	intents []records.Extent
}

// NewExpiryCheck returns a check that takes deletions and the retention period from view.
func (r *Reader) NewExpiryCheck(view *catalog.View) *expiryCheck {
	return &expiryCheck{reader: r, view: view}
}

// HasExpired reports whether the retention may have removed all data of a history, as the inventory
// lists it. Without a catalog the retention period is unknown, so any marker will do.
func (c *expiryCheck) HasExpired(ctx context.Context, recorded *History) (bool, error) {
	id := recorded.ID()
	if c.view != nil && !IsDeleted(c.view, id.Group) {
		return false, nil
	}
	if c.intents == nil {
		intents, err := ListIntents(ctx, c.reader.Bucket, c.reader.TimelineID, "")
		if err != nil {
			return false, err
		}
		c.intents = append([]records.Extent{}, intents...)
	}

	isOldMarker := func(e records.Extent) bool {
		if e.Kind != records.KindEnded || e.Group != id.Group {
			return false
		}
		return c.view == nil || time.Since(TimeAt(e.Last)) >= time.Duration(c.view.Backup().KeepSeconds)*time.Second
	}
	isRecorded := slices.ContainsFunc(recorded.Pieces, func(p Piece) bool { return isOldMarker(p.Extent) })
	return isRecorded || slices.ContainsFunc(c.intents, isOldMarker), nil
}
