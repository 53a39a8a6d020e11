package timeline

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"

	"flotilla/catalog"
	"flotilla/internal/admin/ops"
	"flotilla/internal/admin/part"
	"flotilla/raft/wire"
	"flotilla/server/backup/internal/local"
	"flotilla/server/backup/internal/progress"
	"flotilla/server/backup/internal/records"
)

// RecoveryHandler carries out the requests that a recovery makes of the backup.
type RecoveryHandler struct {
	*local.Node
	positions    *progress.Positions
	comparer     *Comparer
	heartbeats   *Heartbeats
	registry     *Registry
	requestAudit func(ctx context.Context, series uint64)

	mu sync.Mutex
	// reviewedTimelines are the timelines in which the last Review found lost changes.
	// reviewedRecovery identifies the latest recovery of group 0 at that time, by its log index.
	reviewedTimelines []string
	reviewedRecovery  wire.Index
}

// Review reports what the backup contains and the cluster does not. With an empty name, it reports
// all that recoveries of group 0 lost. Otherwise it reports only the backup's copy of that
// keyspace, if the keyspace lost its quorum or is missing. An error means that the backup cannot be
// read.
//
// It reads the backup at the location named, or at the cluster's own if named is zero.
func (h *RecoveryHandler) Review(
	ctx context.Context,
	named ops.BackupLocation,
	name string,
) (review ops.BackupReview, _ error) {
	view, reached, hadLeader := h.Host.View(), h.Host.Reached(), h.CatalogHasLeader()
	// If the keyspace lost its quorum, compare the backup with its surviving replicas.
	var groups []survivors
	id, exists := view.Keyspace(name)
	if g, _ := view.FindGroup(id); exists && !local.HasMajority(g.Members.Voters, reached) {
		groups = []survivors{{group: id, name: name, nodes: h.ReachedMembers(&g)}}
	} else if exists || (view.Recovery().Index == 0 && hadLeader) {
		// Nothing is lost: either the keyspace kept its quorum, or group 0 has a leader and was
		// never recovered.
		return review, nil
	}

	c, copies, err := h.comparer.compare(ctx, named, groups)
	if err != nil {
		return review, err
	}

	review = c.review()
	if name == "" {
		if h.CatalogHasLeader() && hadLeader {
			// Remember which timelines the review reported, so that Settle need not list the backup
			// again.
			h.setReviewed(view, review.Timelines())
		}
		return review, nil
	}

	// Prefer the copy of the group that owns the name now. Otherwise look among the lost keyspaces.
	found, has := copies[id]
	i := slices.IndexFunc(review.Keyspaces, func(k ops.BackupCopy) bool { return k.Name == name })
	if i >= 0 && !has {
		found, has = review.Keyspaces[i], true
	}
	if !has {
		return ops.BackupReview{}, nil
	}
	return ops.BackupReview{Keyspaces: []ops.BackupCopy{found}}, nil
}

// Settle marks timelines as settled: the operator dealt with whatever the recoveries so far lost of
// them. It deletes nothing. It ignores timelines that Review does not name, because the cluster may
// still be writing to those.
//
// It reads the backup at the location named, or at the cluster's own if named is zero.
func (h *RecoveryHandler) Settle(ctx context.Context, named ops.BackupLocation, timelines []string) error {
	view := h.Host.View()
	var err error
	if !h.wereReviewed(view, timelines) {
		var review ops.BackupReview
		review, err = h.Review(ctx, named, "")
		timelines = slices.DeleteFunc(review.Timelines(), func(timeline string) bool {
			return !slices.Contains(timelines, timeline)
		})
	}
	if err != nil || !h.CatalogHasLeader() {
		return &wire.Error{
			Code:   wire.CodeConflict,
			Cause:  err,
			Detail: "settling a timeline needs a readable backup and a leader of group 0",
		}
	}

	settings, elsewhere, err := h.comparer.locate(ctx, view.Backup(), named)
	if err != nil {
		return &wire.Error{Code: wire.CodeConflict, Detail: err.Error()}
	}
	t, err := h.Open(settings)
	if err != nil {
		return err
	}
	defer t.Close()

	// The timelines of another running cluster are not this one's to settle.
	if len(timelines) > 0 && errors.Is(h.heartbeats.awaitFolder(ctx, t), errOtherCluster) {
		return nil
	}
	checked := t.WithCheck(h.heartbeats.CheckHeartbeat).Bucket
	for _, timeline := range timelines {
		id, _ := records.ParseID(timeline)
		err := checked.Put(ctx, records.SettledKey(id), local.MarkerContent())
		// A copy of the backup may be read-only, and the cluster does not warn about it.
		if err != nil && !elsewhere {
			return &wire.Error{
				Code:   wire.CodeConflict,
				Detail: fmt.Sprintf("node %d cannot write to %s: %v", h.Host.NodeID(), t.Settings.To, err),
			}
		}
	}
	// Ask the coordinator for an audit. It then looks for the markers without delay, and ends its
	// warning.
	h.requestAudit(ctx, t.Settings.Series)
	return nil
}

// PrepareRecovery must be called before a data group is recovered from its surviving replicas,
// whose log reaches up to the index keptUpTo. If the folder holds a later state of the group, or
// cannot be listed, the backup begins a new timeline, and PrepareRecovery reports true.
//
// The old folder must not be continued in that case. Say that it holds the group up to index 120,
// and the survivors only up to 100. The state at 120 would count as the newest there until the
// recovered group's log passed 120. It would then expire, although it is the last copy of the
// writes from 101 to 120.
//
// It reads the backup at the location named, or at the cluster's own if named is zero.
func (h *RecoveryHandler) PrepareRecovery(
	ctx context.Context,
	named ops.BackupLocation,
	id wire.GroupID,
	keptUpTo wire.Index,
) (newTimeline bool, _ error) {
	settings := h.Host.View().Backup()
	if settings.IsZero() {
		return false, nil
	}

	refusal := func(why any) error {
		return &wire.Error{Code: wire.CodeConflict, Group: id, Detail: fmt.Sprintf(
			"the backup may be ahead of the surviving replicas, and cannot start a new timeline (%v): "+
				"fix that, or give the backup another location",
			why,
		)}
	}
	g, _ := h.Host.View().FindGroup(id)
	left := survivors{group: id, name: g.Name, nodes: h.ReachedMembers(&g)}
	c, copies, err := h.comparer.compare(ctx, named, []survivors{left})
	shipped, _, _ := h.positions.Position(id)
	found := copies[id]
	// The timeline can continue if the backup's copy belongs to an earlier timeline, or if nothing
	// was uploaded beyond what the survivors keep. But a comparison with another location says
	// nothing about this folder.
	mayContinue := found.Earlier || (!found.Ahead && max(found.Index, shipped.Index) <= keptUpTo)
	if err == nil && !c.elsewhere && mayContinue {
		return false, nil
	}

	t, err := h.Open(settings)
	if err != nil {
		return false, refusal(err)
	}
	defer t.Close()

	// beginTimeline may fail at the bucket after it changed the catalog. That must not block the
	// recovery, so only check whether the catalog names the new timeline.
	err = h.registry.beginTimeline(ctx, *t.WithCheck(h.heartbeats.awaitFolder), records.NextTimelineID(t.TimelineID))
	if local.FolderOf(h.Host.View().Backup()) == local.FolderOf(settings) {
		return false, refusal(cmp.Or(err, errors.New("its settings just changed")))
	}
	return true, nil
}

// handleReview reports what the backup contains and the cluster does not.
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
		// If the listing only took too long, Listed is the number of objects that were listed so
		// far. After any other error it is 0.
		review.Error, review.Listed = err.Error(), ops.ListedSoFar(err)
	}
	review.Keyspaces = review.Keyspaces[:min(len(review.Keyspaces), ops.MaxGroupsPerRequest)]
	return review
}

func (h *RecoveryHandler) handleSettle(ctx context.Context, q ops.Timelines) (ops.None, error) {
	return ops.None{}, h.Settle(ctx, q.From, q.IDs)
}

// handleRestoreGroup replaces a group of package kv that lost its quorum. The new group, its
// successor, starts from the last snapshot in the backup.
func (h *RecoveryHandler) handleRestoreGroup(
	ctx context.Context,
	call part.Call,
	q ops.SavedGroup,
) (ops.GroupRecovery, error) {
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

// setReviewed records the timelines that a Review reported.
func (h *RecoveryHandler) setReviewed(view *catalog.View, timelines []string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.reviewedTimelines, h.reviewedRecovery = timelines, view.Recovery().Index
}

// wereReviewed reports whether the last Review reported all of the timelines, and group 0 was not
// recovered again since.
func (h *RecoveryHandler) wereReviewed(view *catalog.View, timelines []string) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	unreviewed := func(timeline string) bool { return !slices.Contains(h.reviewedTimelines, timeline) }
	return h.reviewedRecovery == view.Recovery().Index && !slices.ContainsFunc(timelines, unreviewed)
}
