package disaster

import (
	"context"
	"errors"
	"fmt"

	"flotilla/catalog"
	"flotilla/client"
	"flotilla/internal/admin/ops"
	"flotilla/internal/admin/saved"
	"flotilla/server/backup"
)

// The nodes compare the backup with the survivors, and the command downloads from it. If the
// operator names a location (--from), both must read that one. This file describes it to the nodes.

// locateBackup sets r.location. A location that cannot be read refuses the recovery, because it may
// have writes that the survivors lack.
func (r *run) locateBackup(ctx context.Context) (err error) {
	if r.request.Backup == nil {
		return nil
	}
	r.location, err = r.request.Backup.Locate(ctx)
	if err != nil && r.request.WithoutBackup && ctx.Err() == nil {
		r.note("the backup that --from names is not compared: " + err.Error())
		return nil
	}
	return err
}

// Locate implements Backup.
func (b *Bucket) Locate(ctx context.Context) (ops.BackupLocation, error) {
	named := b.options.Source.Location
	if named.URL == "" {
		return ops.BackupLocation{}, nil
	}
	var own catalog.Backup
	var status client.Status
	err := b.call(ctx, func(ctx context.Context) (err error) {
		own, err = b.cluster.BackupSettings(ctx)
		if err == nil {
			status, err = b.cluster.Status(ctx)
		}
		return err
	})
	if err != nil {
		return ops.BackupLocation{}, err
	}
	if named.URL == own.To && named.Endpoint == own.Endpoint {
		return ops.BackupLocation{}, nil // The nodes compare their own location anyway.
	}

	seen, err := b.ownTimelines(ctx, status.ClusterID)
	if err != nil {
		return ops.BackupLocation{}, fmt.Errorf("%w: %s: %w", ErrBackupUnreadable, named.URL, err)
	}
	b.location = ops.BackupLocation{
		URL:         named.URL,
		Endpoint:    named.Endpoint,
		Region:      named.Region,
		Credentials: named.Credentials,
		Timelines:   seen,
	}
	return b.location, nil
}

// ownTimelines returns the timelines at the named location that belong to the survivors' cluster.
func (b *Bucket) ownTimelines(ctx context.Context, clusterID string) (seen []ops.SeenTimeline, _ error) {
	timelines, err := backup.Timelines(ctx, b.options.Source.Location)
	if err != nil {
		return nil, err
	}
	live, err := b.liveCatalog(ctx)
	if err != nil {
		return nil, err
	}
	for _, l := range timelines {
		if l.Cluster != clusterID {
			continue
		}
		// A cluster that was bootstrapped again has the same id. If the catalog cannot be
		// decrypted, no keyspace can be restored from that timeline either.
		if last, err := b.SavedCatalog(ctx, l.ID); err == nil && !saved.ShareDisk(live, last) {
			continue
		}
		timeline := ops.SeenTimeline{ID: l.ID}
		if !l.Began.IsZero() {
			timeline.Began, timeline.Last = l.Began.UnixMilli(), l.Last.UnixMilli()
		}
		seen = append(seen, timeline)
	}
	if len(seen) == 0 {
		return nil, errors.New("it has nothing of this cluster")
	}
	return seen, nil
}
