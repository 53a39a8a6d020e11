package backup

import (
	"context"

	"flotilla/internal/admin/ops"
)

// init registers the handlers of the administrative commands that use the backup after a lost
// quorum. They take the interface ops.BackupRecovery and not a *Shipper, which implements it,
// because a program may put a wrapper around its Shipper into server.Config.
func init() {
	ops.Register(ops.ReviewBackup, handleReview)
	ops.Register(ops.ReviewBackupAt, handleReviewAt)
	ops.Register(ops.SettleBackup, handleSettle)
	ops.Register(ops.RestoreGroup, handleRestoreGroup)
	// These are not in that interface, which cannot grow.
	ops.Register(ops.ShowLacking, handleShowLacking)
	ops.Register(ops.SettleLacking, handleSettleLacking)
	ops.Register(ops.ShowLeftLives, handleShowLeftLives)
	ops.Register(ops.ShowLastSettings, handleShowLastSettings)
	ops.Register(ops.ShowHeartbeat, handleShowHeartbeat)
}

// handleReview reports what the backup has that the cluster lacks.
func handleReview(b ops.BackupRecovery, ctx context.Context, q ops.KeyspaceRequest) (ops.BackupReview, error) {
	return reviewReply(b.Review(ctx, q.Keyspace)), nil
}

func handleReviewAt(b ops.BackupRecovery, ctx context.Context, place ops.BackupPlace) (ops.BackupReview, error) {
	atPlace, err := ops.BackupAt(b, place)
	if err != nil {
		return ops.BackupReview{}, err
	}
	return handleReview(atPlace, ctx, ops.KeyspaceRequest{})
}

// reviewReply returns the reply for the results of a review. If the backup cannot be read, it says
// so in the reply and does not fail the command, because a retry would read the same bucket.
func reviewReply(review ops.BackupReview, err error) ops.BackupReview {
	if err != nil {
		// If listing the bucket has only taken too long, Listed is the number of objects that were
		// listed so far. After any other error it is 0.
		review.Error, review.Listed = err.Error(), ops.ListedSoFar(err)
	}
	review.Keyspaces = review.Keyspaces[:min(len(review.Keyspaces), ops.MaxGroupsPerRequest)]
	return review
}

// handleSettle records that the operator has dealt with the data that recoveries have lost from the
// given lives. A life is one history of the cluster in the bucket.
func handleSettle(b ops.BackupRecovery, ctx context.Context, q ops.Lives) (ops.None, error) {
	atPlace, err := ops.BackupAt(b, q.From)
	if err != nil {
		return ops.None{}, err
	}
	return ops.None{}, atPlace.Settle(ctx, q.IDs)
}

// handleRestoreGroup replaces a group of package kv that has lost its quorum. The new group, the
// successor, starts from the last snapshot in the backup.
func handleRestoreGroup(b ops.BackupRecovery, ctx context.Context, q ops.SavedGroup) (ops.GroupRecovery, error) {
	successor, err := b.RestoreGroup(ctx, q)
	return ops.GroupRecovery{
		Group:     q.Group,
		Done:      err == nil,
		Successor: successor,
		From:      ops.FromBackup,
	}, err
}
