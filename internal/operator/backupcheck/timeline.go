package backupcheck

import (
	"cmp"
	"context"
	"errors"

	"flotilla/internal/admin/status/selection"
	"flotilla/internal/operator/keyspacerestore"
	"flotilla/server/backup"
)

// ErrNoBackup means that no backup is configured in the cluster.
var ErrNoBackup = errors.New("the cluster has no continuous backup")

// OwnSource fills in source with the location of the cluster's own backup. Unless source names a
// cluster or a timeline, it also selects the timeline that the cluster writes to now. Only ctx
// bounds its requests.
func (c Cluster) OwnSource(ctx context.Context, source backup.Source) (backup.Source, error) {
	settings, err := c.Client.BackupSettings(ctx)
	if err != nil {
		return source, err
	}
	if settings.IsZero() {
		return source, ErrNoBackup
	}
	source = keyspacerestore.Locate(source, settings)
	if source.Cluster == "" && source.Timeline == "" {
		source.Timeline, err = c.currentTimeline(ctx)
	}
	return source, err
}

// IsOwnBackup reports whether the cluster writes to timeline, which was opened from source. source
// holds only what the operator has specified. Group ids can be compared with the cluster's only if
// the answer is yes, because another timeline uses the same ids for unrelated groups.
func (c Cluster) IsOwnBackup(ctx context.Context, source backup.Source, timeline string) bool {
	if source.URL != "" {
		return false // It may be a copy of the backup, or a former location.
	}
	if source.Cluster == "" && source.Timeline == "" {
		return true // OwnSource has selected the timeline.
	}
	ctx, cancel := context.WithTimeout(ctx, c.Timeout)
	defer cancel()
	current, err := c.currentTimeline(ctx)
	return err == nil && current == timeline
}

// currentTimeline returns the id of the timeline that the cluster writes to.
func (c Cluster) currentTimeline(ctx context.Context) (string, error) {
	settings, err := c.Client.BackupSettings(ctx)
	if err != nil {
		return "", err
	}
	st, err := c.Client.Status(selection.With(ctx, selection.Set{}))
	if err != nil {
		return "", err
	}
	// The first timeline is not named in the settings. Its id is the cluster's id.
	return cmp.Or(settings.Timeline, st.ClusterID), nil
}
