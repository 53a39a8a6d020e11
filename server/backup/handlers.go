package backup

import (
	"context"

	"flotilla/internal/admin/ops"
	"flotilla/internal/admin/part"
)

// allHandlers returns the administrative commands that the jobs carry out.
func (s *Shipper) allHandlers() []part.Handler {
	showLastSettings := part.Handle(ops.ShowLastSettings, part.Plain(s.configurer.handleShowLastSettings))
	return append(s.Jobs.handlers(), showLastSettings)
}

// handleReview reports what the backup has that the cluster lacks.
func (h *RecoveryHandler) handleReview(ctx context.Context, q ops.KeyspaceRequest) (ops.BackupReview, error) {
	return reviewReply(h.Review(ctx, ops.BackupLocation{}, q.Keyspace)), nil
}

func (h *RecoveryHandler) handleReviewAt(ctx context.Context, location ops.BackupLocation) (ops.BackupReview, error) {
	return reviewReply(h.Review(ctx, location, "")), nil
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
// given lives. A timeline is one history of the cluster in the bucket.
func (h *RecoveryHandler) handleSettle(ctx context.Context, q ops.Timelines) (ops.None, error) {
	return ops.None{}, h.Settle(ctx, q.From, q.IDs)
}

// handleRestoreGroup replaces a group of package kv that has lost its quorum. The new group, the
// successor, starts from the last snapshot in the backup.
func (h *RecoveryHandler) handleRestoreGroup(ctx context.Context, call part.Call, q ops.SavedGroup) (ops.GroupRecovery, error) {
	// The group's first replica is made at the node that gets the request.
	if err := call.CheckTakesReplicas(); err != nil {
		return ops.GroupRecovery{}, err
	}
	successor, err := h.RestoreGroup(ctx, q)
	return ops.GroupRecovery{
		Group:     q.Group,
		Done:      err == nil,
		Successor: successor,
		From:      ops.FromBackup,
	}, err
}
