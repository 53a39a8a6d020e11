package backup

import (
	"context"

	"flotilla/internal/admin/ops"
	"flotilla/internal/admin/part"
)

// Part returns the backup's commands, findings and metrics, for Server.Add of package server.
func (s *Shipper) Part() part.Part {
	return part.Part{
		Handlers: []part.Handler{
			part.Handle(ops.ReviewBackup, part.Plain(s.handleReview)),
			part.Handle(ops.ReviewBackupAt, part.Plain(s.handleReviewAt)),
			part.Handle(ops.SettleBackup, part.Plain(s.handleSettle)),
			part.Handle(ops.RestoreGroup, s.handleRestoreGroup),
			part.Handle(ops.ShowMissingWrites, part.Plain(s.handleShowMissingWrites)),
			part.Handle(ops.SettleMissingWrites, part.Plain(s.handleSettleMissingWrites)),
			part.Handle(ops.ShowLeftTimelines, part.Plain(s.handleShowLeftTimelines)),
			part.Handle(ops.ShowLastSettings, part.Plain(s.handleShowLastSettings)),
			part.Handle(ops.ShowHeartbeat, part.Plain(s.handleShowHeartbeat)),
		},
		Findings:   s.Findings,
		Collectors: s.Collectors(),
		Backup:     s,
	}
}

// handleReview reports what the backup has that the cluster lacks.
func (s *Shipper) handleReview(ctx context.Context, q ops.KeyspaceRequest) (ops.BackupReview, error) {
	return reviewReply(s.Review(ctx, ops.BackupLocation{}, q.Keyspace)), nil
}

func (s *Shipper) handleReviewAt(ctx context.Context, location ops.BackupLocation) (ops.BackupReview, error) {
	return reviewReply(s.Review(ctx, location, "")), nil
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
func (s *Shipper) handleSettle(ctx context.Context, q ops.Timelines) (ops.None, error) {
	return ops.None{}, s.Settle(ctx, q.From, q.IDs)
}

// handleRestoreGroup replaces a group of package kv that has lost its quorum. The new group, the
// successor, starts from the last snapshot in the backup.
func (s *Shipper) handleRestoreGroup(ctx context.Context, call part.Call, q ops.SavedGroup) (ops.GroupRecovery, error) {
	// The group's first replica is made at the node that gets the request.
	if err := call.CheckTakesReplicas(); err != nil {
		return ops.GroupRecovery{}, err
	}
	successor, err := s.RestoreGroup(ctx, q)
	return ops.GroupRecovery{
		Group:     q.Group,
		Done:      err == nil,
		Successor: successor,
		From:      ops.FromBackup,
	}, err
}
