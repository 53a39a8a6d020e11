package contents

import (
	"context"
	"fmt"

	"flotilla/raft/wire"
	"flotilla/server/backup/bucket"
	"flotilla/server/backup/internal/records"
	"flotilla/server/backup/internal/storage"
)

// ListPacks returns all packs of a timeline.
func ListPacks(ctx context.Context, b bucket.Bucket, timeline wire.ClusterID) ([]bucket.Object, error) {
	return ListPacksFrom(ctx, b, timeline, 0)
}

// ListPacksFrom returns the packs whose keys have the time from, in Unix milliseconds, or a later
// one.
func ListPacksFrom(
	ctx context.Context,
	b bucket.Bucket,
	timeline wire.ClusterID,
	from int64,
) (packs []bucket.Object, _ error) {
	after := ""
	if from > 0 {
		after = records.PacksFrom(timeline, from)
	}
	for o, err := range b.List(storage.PastDeleted(ctx, after), records.PacksFolder(timeline)) {
		if err != nil {
			return nil, fmt.Errorf("list the packs: %w", err)
		}
		if createdAt, ours := records.PackTime(o.Key); ours && createdAt >= from {
			packs = append(packs, o)
		}
	}
	return packs, nil
}
