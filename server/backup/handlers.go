package backup

import (
	"context"

	"flotilla/internal/admin/ops"
)

// The handlers take the interface and not a *Shipper, because a program may put a type of its own
// around its Shipper in server.Config.
func init() {
	ops.Register(ops.ReviewBackup, handleReview)
	ops.Register(ops.SettleBackup, handleSettle)
	ops.Register(ops.RestoreGroup, handleRestoreGroup)
}

// handleReview puts a failure to read the backup into its reply, because another try would meet the
// same bucket.
func handleReview(b ops.BackupRecovery, ctx context.Context, q ops.KeyspaceRequest) (ops.BackupReview, error) {
	review, err := b.Review(ctx, q.Keyspace)
	if err != nil {
		review.Error, review.Listed = err.Error(), ops.ListedSoFar(err)
	}
	review.Keyspaces = review.Keyspaces[:min(len(review.Keyspaces), ops.MaxGroupsPerRequest)]
	return review, nil
}

func handleSettle(b ops.BackupRecovery, ctx context.Context, q ops.Lives) (ops.None, error) {
	return ops.None{}, b.Settle(ctx, q.IDs)
}

func handleRestoreGroup(b ops.BackupRecovery, ctx context.Context, q ops.SavedGroup) (ops.GroupRecovery, error) {
	successor, err := b.RestoreGroup(ctx, q)
	return ops.GroupRecovery{
		Group:     q.Group,
		Done:      err == nil,
		Successor: successor,
		From:      ops.FromBackup,
	}, err
}
