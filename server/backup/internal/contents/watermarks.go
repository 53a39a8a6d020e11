package contents

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"time"

	"flotilla"
	"flotilla/raft/wire"
	"flotilla/server/backup/bucket"
	"flotilla/server/backup/internal/records"
	"flotilla/server/backup/internal/storage"
)

// Watermarks maps the group of each keyspace to its watermark. The bucket may have several objects
// with watermarks, which a reader merges. An audit replaces them by a single object.
type Watermarks map[flotilla.GroupID]records.Watermark

// Add merges mark into marks, keeping the higher value of each field.
func (marks Watermarks) Add(mark records.Watermark) {
	old := marks[mark.Group]
	marks[mark.Group] = records.Watermark{
		Group: mark.Group,
		To:    max(old.To, mark.To),
		Until: max(old.Until, mark.Until),
		Seen:  max(old.Seen, mark.Seen),
	}
}

// WithoutFutureTimes returns mark with each time that is in the future set to 0. Such a time comes
// from a clock that was ahead, and would win every merge with later, correct times.
func WithoutFutureTimes(mark records.Watermark, now int64) records.Watermark {
	if IsFuture(mark.Until, now) {
		mark.Until = 0
	}
	if IsFuture(mark.Seen, now) {
		mark.Seen = 0
	}
	return mark
}

// ReadWatermarks returns the merged watermarks of the folder, and the keys of their objects. It
// skips an object that is damaged, archived or gone. That is safe, because a missing watermark
// never makes a backup seem complete up to a later time.
func ReadWatermarks(
	ctx context.Context,
	b bucket.Bucket,
	timeline wire.ClusterID,
) (sum Watermarks, keys []string, _ error) {
	sum = Watermarks{}
	err := EachWatermarkObject(ctx, b, timeline, func(key string, marks []records.Watermark) error {
		keys = append(keys, key)
		for _, mark := range marks {
			sum.Add(WithoutFutureTimes(mark, time.Now().UnixMilli()))
		}
		return nil
	})
	if err != nil {
		return nil, nil, err
	}
	return sum, keys, nil
}

// EachWatermarkObject calls visit for each object of watermarks. One that is damaged, archived or
// gone has none.
func EachWatermarkObject(
	ctx context.Context,
	b bucket.Bucket,
	timeline wire.ClusterID,
	visit func(key string, marks []records.Watermark) error,
) error {
	for o, err := range b.List(ctx, records.WatermarksFolder(timeline)) {
		if err != nil {
			return fmt.Errorf("list %s: %w", records.WatermarksFolder(timeline), err)
		}
		// Skip objects that the backup did not write. Its own have a name that records.PackTime can
		// parse (see records.WatermarksKey).
		if _, ours := records.PackTime(o.Key); !ours {
			continue
		}

		// An object of any other size is damaged.
		var marks []records.Watermark
		if sha256.Size < o.Size && o.Size <= records.MaxIndexBytes {
			content, err := Fetch(ctx, b, o.Key, 0, o.Size)
			if err == nil {
				marks = records.DecodeWatermarks(content, timeline)
			} else if !errors.Is(err, bucket.ErrMissing) && !errors.Is(err, storage.ErrArchived) {
				return fmt.Errorf("read %s: %w", o.Key, err)
			}
		}
		if err := visit(o.Key, marks); err != nil {
			return err
		}
	}
	return nil
}

// completeUntil returns the time up to which the state at the end of chain c is known to have been
// the keyspace's state. That is the time of the chain's last change (c.End.Last), or the
// watermark's Until if that is later.
//
// It fails if the watermark records a higher index than the chain reaches. The folder then once had
// later changes, and lost them. The watermarks must have been read before the chain was listed.
// Otherwise changes that were uploaded in between would seem lost.
func (marks Watermarks) completeUntil(c Chain) (time.Time, error) {
	mark := marks[c.Base.Group]
	if mark.To > c.End.To {
		return TimeAt(c.End.Last), fmt.Errorf(
			"%w: the objects of keyspace %s after %s were uploaded, but are missing; --revision %d gives what is left",
			ErrNoMoment,
			c.Base.Name,
			FormatTime(c.End.Last),
			c.End.Revision,
		)
	}
	return TimeAt(max(c.End.Last, mark.Until)), nil
}
