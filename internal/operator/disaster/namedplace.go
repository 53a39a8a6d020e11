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
// operator names a place (--from), both must read that one. This file describes it to the nodes.

// locateBackup sets r.place. A place that cannot be read refuses the recovery, because it may have
// writes that the survivors lack.
func (r *run) locateBackup(ctx context.Context) (err error) {
	if r.request.Backup == nil {
		return nil
	}
	r.place, err = r.request.Backup.Locate(ctx)
	if err != nil && r.request.WithoutBackup && ctx.Err() == nil {
		r.note("the backup that --from names is not compared: " + err.Error())
		return nil
	}
	return err
}

// Locate implements Backup.
func (b *Bucket) Locate(ctx context.Context) (ops.BackupPlace, error) {
	named := b.options.Source.Location
	if named.URL == "" {
		return ops.BackupPlace{}, nil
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
		return ops.BackupPlace{}, err
	}
	if named.URL == own.To && named.Endpoint == own.Endpoint {
		return ops.BackupPlace{}, nil // The nodes compare their own place anyway.
	}

	seen, err := b.ownLives(ctx, status.ClusterID)
	if err != nil {
		return ops.BackupPlace{}, fmt.Errorf("%w: %s: %w", ErrBackupUnreadable, named.URL, err)
	}
	b.place = ops.BackupPlace{
		URL:         named.URL,
		Endpoint:    named.Endpoint,
		Region:      named.Region,
		Credentials: named.Credentials,
		Lives:       seen,
	}
	return b.place, nil
}

// ownLives returns the lives at the named place that belong to the survivors' cluster.
func (b *Bucket) ownLives(ctx context.Context, clusterID string) (seen []ops.SeenLife, _ error) {
	lives, err := backup.Lives(ctx, b.options.Source.Location)
	if err != nil {
		return nil, err
	}
	live, err := b.liveCatalog(ctx)
	if err != nil {
		return nil, err
	}
	for _, l := range lives {
		if l.Cluster != clusterID {
			continue
		}
		// A cluster that was bootstrapped again has the same id. If the catalog cannot be
		// decrypted, no keyspace can be restored from that life either.
		if last, err := b.savedCatalog(ctx, l.ID); err == nil && !saved.ShareDisk(live, last) {
			continue
		}
		life := ops.SeenLife{ID: l.ID}
		if !l.Began.IsZero() {
			life.Began, life.Last = l.Began.UnixMilli(), l.Last.UnixMilli()
		}
		seen = append(seen, life)
	}
	if len(seen) == 0 {
		return nil, errors.New("it has nothing of this cluster")
	}
	return seen, nil
}
