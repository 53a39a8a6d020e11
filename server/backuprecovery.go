package server

import (
	"context"
	"strings"

	"flotilla/internal/admin/ops"
)

// reviewBackup puts a failure to read the backup into its reply, because another try would meet the
// same bucket.
func reviewBackup(ctx context.Context, t *task, q ops.KeyspaceRequest) (review ops.BackupReview, err error) {
	if backup := t.conn.server.cfg.Backup; backup != nil {
		review, err = backup.Review(ctx, q.Keyspace)
		if err != nil {
			review.Error = err.Error()
		}
	}
	review.Keyspaces = review.Keyspaces[:min(len(review.Keyspaces), ops.MaxGroupsPerRequest)]
	return review, nil
}

var errNoBackup = badRequest("this program has no continuous backup: see package server/backup")

func settleBackup(ctx context.Context, t *task, q ops.Lives) (none ops.None, _ error) {
	if backup := t.conn.server.cfg.Backup; backup != nil {
		return none, backup.Settle(ctx, q.IDs)
	}
	return none, errNoBackup
}

func livesText(q ops.Lives) (keyspace, target string) { return "", strings.Join(q.IDs, ",") }

func savedGroupText(q ops.SavedGroup) (keyspace, target string) {
	return lostGroupText(ops.LostGroup{Group: q.Group})
}

func restoreGroup(ctx context.Context, t *task, q ops.SavedGroup) (ops.GroupRecovery, error) {
	backup := t.conn.server.cfg.Backup
	if backup == nil {
		return ops.GroupRecovery{}, errNoBackup
	}
	if err := t.checkTakesReplicas(); err != nil {
		return ops.GroupRecovery{}, err
	}
	successor, err := backup.RestoreGroup(ctx, q)
	return ops.GroupRecovery{
		Group:     q.Group,
		Done:      err == nil,
		Successor: successor,
		From:      ops.FromBackup,
	}, err
}
