package timeline

import (
	"context"
	"fmt"
	"strings"
	"sync/atomic"
	"time"

	"flotilla/catalog"
	"flotilla/internal/admin/ops"
	"flotilla/internal/host/recovery"
	"flotilla/internal/util/phrase"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/local"
	"flotilla/server/backup/internal/records"
)

// A recovery of group 0 may lose the catalog's latest changes. The backup then begins a new
// timeline, and leaves the old one behind (DESIGN.md#timelines-after-a-recovery).
//
// The old timeline may contain keyspaces and revocations that are missing from the recovered
// catalog. They are handled as follows:
//  1. A review lists those keyspaces, and the timelines whose saved catalog is later than the
//     recovered one.
//  2. The coordinator makes `flotilla status` warn about them.
//  3. `flotilla cluster recover` brings back or reports what the review lists.
//  4. That command then settles each such timeline, which stores a marker in its folder and ends
//     this part of the warning. The warning continues for the keyspaces that the command did not
//     bring back (see missingwrites.go).
//
// No later recovery takes anything from the catalog of a settled timeline. So a keyspace that is
// deleted afterwards stays deleted.

// LeftBehindInterval is how often the coordinator checks whether the timelines that it warns about
// are settled.
const LeftBehindInterval = 3 * contents.ShipInterval

// LeftBehind is what the coordinator knows about the timelines that are not settled.
type LeftBehind struct {
	*local.Node
	gate     *Gate
	recovery *RecoveryHandler

	// review is the latest review, or nil.
	review atomic.Pointer[ops.BackupReview]
	// reviewedFor identifies the folder and the recovery for which the review was made. checked is
	// the time of the last look at the bucket. Only the maintenance loop uses these two fields.
	reviewedFor reconciliation
	checked     time.Time
}

// Forget discards the review, and so ends this node's warning.
func (b *LeftBehind) Forget() {
	b.review.Store(nil)
	b.reviewedFor = reconciliation{}
}

// WatchLeftBehind keeps the coordinator's review up to date. A review lists the earlier timelines,
// which is expensive. They do not change, so it is repeated only after another recovery, or once
// one of them is settled.
func (b *LeftBehind) WatchLeftBehind(view *catalog.View, isAuditWanted bool) {
	previous := b.review.Load()
	// Nothing is left behind if group 0 was never recovered, or if the backup is in its first
	// timeline. Without a leader of group 0, the review must wait.
	if view.Recovery().Index == 0 || view.Backup().Timeline == "" || !b.CatalogHasLeader() {
		return
	}

	current := b.reviewedFor == reconciliationOf(view)
	if current && len(previous.Timelines()) == 0 {
		return // The review found nothing, so nothing can be settled.
	}
	// Look at the bucket once per interval, or sooner if an audit was asked for.
	if time.Since(b.checked) < LeftBehindInterval && !isAuditWanted {
		return
	}

	b.checked = time.Now()
	b.gate.RunWork(local.WorkLeftBehind, view.Backup(), func(ctx context.Context, t *local.Target) error {
		if current {
			// The review stays valid until one of its timelines is settled.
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

// anySettled reports whether one of the timelines contains the marker that Settle writes.
func anySettled(ctx context.Context, t *local.Target, timelines []string) (bool, error) {
	for _, timeline := range timelines {
		id, _ := records.ParseID(timeline)
		_, settled, err := uncheckedForks(ctx, t.Bucket, id, nil)
		if err != nil || settled {
			return settled, err
		}
	}
	return false, nil
}

// describe returns the text of the warning for status, and the advice on what to do next. found is
// false if there is nothing to warn about.
func (b *LeftBehind) describe(view *catalog.View) (text phrase.Phrase, next phrase.Step, found bool) {
	review := b.review.Load()
	if review == nil {
		return text, next, false
	}

	var names []string
	var parts []phrase.Phrase
	for _, k := range review.Keyspaces {
		// Skip a keyspace that was brought back or created again since the review.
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
