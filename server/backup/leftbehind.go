package backup

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"flotilla/catalog"
	"flotilla/internal/admin/ops"
	"flotilla/internal/host/recovery"
	"flotilla/internal/util/phrase"
	"flotilla/raft/wire"
	"flotilla/server/backup/internal/records"
)

// A timeline is one history of a cluster, with a folder of its own in the bucket. When group 0 is
// recovered from a lost quorum, its latest changes may be lost. The backup then begins a new
// timeline, and leaves the old one behind (DESIGN.md#timelines-after-a-recovery).
//
// The old timeline may have keyspaces and revocations that the recovered catalog lacks. They are
// dealt with as follows:
//  1. A review lists those keyspaces, and the timelines whose saved catalog is later than the
//     recovered one.
//  2. The coordinator, the node that maintains the backup's folder, makes `flotilla status` warn
//     about them.
//  3. `flotilla cluster recover` brings back or reports what the review lists.
//  4. That command then "settles" each such timeline, by having a marker object written to its
//     folder. That ends this part of the warning. For the keyspaces that it has not brought back,
//     the warning goes on (see missingwrites.go).
//
// No later recovery takes anything from the catalog of a settled timeline. So a keyspace that is
// deleted afterwards stays deleted.

// leftBehindInterval is how often the coordinator checks whether the timelines that it warns about
// have been settled.
const leftBehindInterval = 3 * shipInterval

// Review reports what the backup has that the cluster lacks. With an empty name, it reports all
// that recoveries of group 0 have lost. Otherwise it reports only the backup's copy of that
// keyspace, if the keyspace has lost its quorum or is missing. An error means that the backup
// cannot be read.
//
// It reads the backup at the location named, or the cluster's own if that is zero.
func (h *RecoveryHandler) Review(ctx context.Context, named ops.BackupLocation, name string) (review ops.BackupReview, _ error) {
	view, reached, hadLeader := h.host.View(), h.host.Reached(), h.catalogHasLeader()
	// If the keyspace has lost its quorum, compare the backup with its surviving replicas.
	var groups []survivors
	id, exists := view.Keyspace(name)
	if g, _ := view.FindGroup(id); exists && !hasMajority(g.Members.Voters, reached) {
		groups = []survivors{{group: id, name: name, nodes: h.reachedMembers(&g)}}
	} else if exists || (view.Recovery().Index == 0 && hadLeader) {
		// Nothing is lost. Either the keyspace has its quorum, or group 0 has a leader and was
		// never recovered (the Index of the last recovery is 0).
		return review, nil
	}

	// c is the listing of the backup's lives. copies has the backup's copy of each group in groups.
	c, copies, err := h.comparer.compare(ctx, named, groups)
	if err != nil {
		return review, err
	}

	review = c.review()
	if name == "" {
		if h.catalogHasLeader() && hadLeader {
			// Remember which lives the review has reported, so that Settle need not list the backup
			// again.
			h.setReviewed(view, review.Timelines())
		}
		return review, nil
	}

	// Prefer the copy of the group that has the name now. Otherwise look among the lost keyspaces.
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

func (c *comparison) review() ops.BackupReview {
	return ops.BackupReview{Keyspaces: c.lostKeyspaces(), LaterCatalogs: c.laterCatalogs()}
}

// Settle marks lives as settled, which records that the operator has dealt with what the recoveries
// so far have lost of them. It deletes nothing. It ignores lives that Review does not name, because
// the cluster may still be writing to those.
//
// It reads the backup at the location named, or the cluster's own if that is zero.
func (h *RecoveryHandler) Settle(ctx context.Context, named ops.BackupLocation, timelines []string) error {
	view := h.host.View()
	var err error
	if !h.wereReviewed(view, timelines) {
		var review ops.BackupReview
		review, err = h.Review(ctx, named, "")
		timelines = slices.DeleteFunc(review.Timelines(), func(timeline string) bool { return !slices.Contains(timelines, timeline) })
	}
	if err != nil || !h.catalogHasLeader() {
		return &wire.Error{
			Code:   wire.CodeConflict,
			Cause:  err,
			Detail: "that needs the backup, and a leader of group 0",
		}
	}

	settings, elsewhere, err := h.comparer.locate(ctx, view.Backup(), named)
	if err != nil {
		return &wire.Error{Code: wire.CodeConflict, Detail: err.Error()}
	}
	t, err := h.open(settings)
	if err != nil {
		return err
	}
	defer t.close()

	// The timelines of another running cluster are not this one's to settle.
	if len(timelines) > 0 && errors.Is(h.heartbeats.awaitFolder(ctx, t), errOtherCluster) {
		return nil
	}
	checked := t.withCheck(h.heartbeats.checkHeartbeat).bucket
	for _, timeline := range timelines {
		id, _ := records.ParseID(timeline)
		err := checked.Put(ctx, records.SettledKey(id), strings.NewReader(formatTime(time.Now().UnixMilli())))
		// A copy of the backup may be read-only, and the cluster does not warn about it.
		if err != nil && !elsewhere {
			return &wire.Error{
				Code:   wire.CodeConflict,
				Detail: fmt.Sprintf("node %d cannot write to %s: %v", h.host.NodeID(), t.settings.To, err),
			}
		}
	}
	// Ask the coordinator for an audit. It then looks for the markers without delay, and ends its
	// warning.
	h.requestAudit(ctx, t.settings.Series)
	return nil
}

// leftBehind is what the coordinator knows about the timelines that are not settled. review is the
// latest review, or nil.
type leftBehind struct {
	*Node
	gate     *Gate
	recovery *RecoveryHandler

	review atomic.Pointer[ops.BackupReview]
	// reviewedFor says for which folder and which recovery the review was made, and checked is the
	// time of the last look at the bucket. Only runMaintenance uses these two fields.
	reviewedFor reconciliation
	checked     time.Time
}

func (b *leftBehind) forget() {
	b.review.Store(nil)
	b.reviewedFor = reconciliation{}
}

// watchLeftBehind keeps the coordinator's review up to date. Making a review lists the earlier
// lives, which is expensive. Those lives do not change, so it makes a new review only after another
// recovery, or when it finds that one of them has been settled.
func (b *leftBehind) watchLeftBehind(view *catalog.View, isAuditWanted bool) {
	previous := b.review.Load()
	// Nothing is left behind if group 0 was never recovered, or if the backup is in its first
	// timeline (Life is empty). Without a leader of group 0, the review has to wait.
	if view.Recovery().Index == 0 || view.Backup().Timeline == "" || !b.catalogHasLeader() {
		return
	}

	current := b.reviewedFor == reconciliationOf(view)
	if current && len(previous.Timelines()) == 0 {
		return // The review has found nothing, so nothing can be settled.
	}
	// Look at the bucket once per interval, or sooner if an audit was asked for.
	if time.Since(b.checked) < leftBehindInterval && !isAuditWanted {
		return
	}

	b.checked = time.Now()
	b.gate.runWork(workLeftBehind, view.Backup(), func(ctx context.Context, t *target) error {
		if current {
			// The review holds until one of its timelines has been settled.
			settled, err := anySettled(ctx, t, previous.Timelines())
			if err != nil || !settled {
				return err
			}
		}

		review, err := b.recovery.Review(ctx, ops.BackupLocation{}, "")
		if err == nil {
			b.review.Store(&review)
			b.reviewedFor = reconciliationOf(view)
		}
		return err
	})
}

// anySettled reports whether one of the timelines has the marker that Settle writes.
func anySettled(ctx context.Context, t *target, timelines []string) (bool, error) {
	for _, timeline := range timelines {
		id, _ := records.ParseID(timeline)
		_, settled, err := uncheckedForks(ctx, t.bucket, id, nil)
		if err != nil || settled {
			return settled, err
		}
	}
	return false, nil
}

// describe returns the text of the warning for status, and the advice on what to do next. found is
// false if there is nothing to warn about.
func (b *leftBehind) describe(view *catalog.View) (text phrase.Phrase, next phrase.Step, found bool) {
	review := b.review.Load()
	if review == nil {
		return text, next, false
	}

	var names []string
	var parts []phrase.Phrase
	for _, k := range review.Keyspaces {
		// Skip a keyspace that has been brought back or created again since the review.
		if owner, _ := view.Keyspace(k.Name); recovery.GotNameAfter(view, k.Group, owner) {
			names = append(names, k.Name)
		}
	}
	if len(names) > 0 {
		parts = append(parts, phrase.Keyspaces(names))
	}
	if len(review.LaterCatalogs) > 0 {
		parts = append(parts, phrase.Words("a later catalog, perhaps with revocations"))
	}
	if len(parts) == 0 {
		return text, next, false
	}

	text = phrase.Of("the backup's earlier timeline %s holds what a recovery has lost: %s",
		strings.Join(review.Timelines(), " or "), phrase.Join(parts, ", and "))
	gone := ops.NodeList(view.Recovery().Gone)
	next = phrase.Next("repeat_recovery", fmt.Sprintf(
		"run `flotilla cluster recover --gone %s`, which brings that back unless you add --without-backup; "+
			"this warning stays while a group without any replica is neither restored nor deleted",
		gone), gone)
	return text, next, true
}
