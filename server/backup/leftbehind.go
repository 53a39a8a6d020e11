package backup

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"flotilla/catalog"
	"flotilla/internal/admin/ops"
	"flotilla/internal/util/phrase"
	"flotilla/raft/wire"
)

// A life is one history of a cluster, with a folder of its own in the bucket. A recovery that loses
// changes begins a new life, and leaves the old one behind (ADR 0052).
//
// The old life may have keyspaces and revocations that the recovered catalog lacks. A review lists
// those keyspaces, and the lives that have a later catalog. `flotilla cluster recover` brings back
// or reports what the review lists, and then settles each such life by writing a marker object.
// Until then, the coordinator (the node that maintains the backup's folder) has status warn. No
// recovery takes anything from the catalog of a settled life, so a keyspace that is deleted later
// stays deleted.

// leftBehindInterval is how often the coordinator looks for the marker while it warns.
const leftBehindInterval = 3 * shipInterval

func settledKey(life wire.ClusterID) string { return recoveriesFolder(life) + "settled" }

// Review says what the backup has that the cluster lacks. With a name it is about that keyspace,
// and otherwise about the changes that recoveries of group 0 have lost. An error means that the
// backup cannot be read.
func (s *Shipper) Review(ctx context.Context, name string) (review ops.BackupReview, _ error) {
	view, reached, hadLeader := s.host.View(), s.host.Reached(), s.catalogHasLeader()
	var groups []survivors
	id, exists := view.Keyspace(name)
	if g, _ := view.FindGroup(id); exists && !hasMajority(g.Members.Voters, reached) {
		groups = []survivors{{group: id, name: name, nodes: s.reachedMembers(&g)}}
	} else if exists || view.Recovery().Index == 0 && hadLeader {
		// Nothing is lost: the keyspace has its quorum, or group 0 works and was never recovered.
		return review, nil
	}

	c, copies, err := s.compare(ctx, groups)
	if err != nil {
		return review, err
	}

	review = c.review()
	if name == "" {
		if s.catalogHasLeader() && hadLeader {
			// Remember these lives, so that Settle need not list the backup again.
			s.comparisons.setNamed(view, review.Lives())
		}
		return review, nil
	}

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

// Settle marks lives as settled: the operator knows which of their changes the recoveries so far
// have lost. It removes nothing. It ignores lives that Review does not name, because the cluster
// may still be writing to those.
func (s *Shipper) Settle(ctx context.Context, lives []string) error {
	view := s.host.View()
	var err error
	if !s.comparisons.hasNamed(view, lives) {
		var review ops.BackupReview
		review, err = s.Review(ctx, "")
		lives = slices.DeleteFunc(review.Lives(), func(life string) bool { return !slices.Contains(lives, life) })
	}
	if err != nil || !s.catalogHasLeader() {
		return &wire.Error{
			Code:   wire.CodeConflict,
			Cause:  err,
			Detail: "that needs the backup, and a leader of group 0",
		}
	}

	t, err := s.open(view.Backup())
	if err != nil {
		return err
	}
	defer t.close()

	for _, life := range lives {
		id, _ := parseID(life)
		err := t.bucket.Put(ctx, settledKey(id), strings.NewReader(formatTime(time.Now().UnixMilli())))
		if err != nil {
			return &wire.Error{
				Code:   wire.CodeConflict,
				Detail: fmt.Sprintf("node %d cannot write to %s: %v", s.host.NodeID(), t.settings.To, err),
			}
		}
	}
	// Ask the coordinator for an audit. It then looks for the markers without delay, and ends its
	// warning.
	s.sendAuditResults(ctx, auditMessage{Series: t.settings.Series, Wanted: true})
	return nil
}

// leftBehind is the coordinator's knowledge of the lives that are not settled.
type leftBehind struct {
	review atomic.Pointer[ops.BackupReview]
	// of says for which folder and which recovery the review was made, and checked is the time of
	// the last look at the bucket. Only runMaintenance uses these two fields.
	of      reconciliation
	checked time.Time
}

func (b *leftBehind) forget() {
	b.review.Store(nil)
	b.of = reconciliation{}
}

// watchLeftBehind keeps the review up to date. It lists the earlier lives only once, because they
// do not change. After that it only looks for their markers.
func (s *Shipper) watchLeftBehind(view *catalog.View) {
	b := &s.leftBehind
	previous := b.review.Load()
	// Nothing is left behind if group 0 was never recovered, or if the backup is in its first life
	// (Life is empty). Without a leader of group 0, the review has to wait.
	if view.Recovery().Index == 0 || view.Backup().Life == "" || !s.catalogHasLeader() {
		return
	}

	// Stop if the review is current and has found nothing. Otherwise look at the bucket once per
	// interval, or sooner if an audit was asked for.
	current := b.of == reconciliationOf(view)
	if current && len(previous.Lives()) == 0 || time.Since(b.checked) < leftBehindInterval && !s.audits.wanted.Load() {
		return
	}

	b.checked = time.Now()
	s.runWork(workLeftBehind, view.Backup(), func(ctx context.Context, t *target) error {
		// The review is outdated once one of its lives has been settled.
		for i := 0; current && i < len(previous.Lives()); i++ {
			id, _ := parseID(previous.Lives()[i])
			_, settled, err := uncheckedForks(ctx, t.bucket, id, nil)
			current = !settled
			if err != nil {
				return err
			}
		}
		if current {
			return nil
		}

		review, err := s.Review(ctx, "")
		if err == nil {
			b.review.Store(&review)
			b.of = reconciliationOf(view)
		}
		return err
	})
}

// describe returns the text and the advice of the warning, and whether there is one.
func (b *leftBehind) describe(view *catalog.View) (text phrase.Phrase, next phrase.Step, found bool) {
	review := b.review.Load()
	if review == nil {
		return text, next, false
	}

	var names []string
	var parts []phrase.Phrase
	for _, k := range review.Keyspaces {
		// Group ids rise, so the keyspace is still lost if its name has no group, or an older one.
		if holder, _ := view.Keyspace(k.Name); holder < k.Group {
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

	text = phrase.Of("the backup's earlier life %s has what a recovery has lost: %s",
		strings.Join(review.Lives(), " or "), phrase.Join(parts, ", and "))
	next = phrase.Next("repeat_recovery", fmt.Sprintf(
		"run `flotilla cluster recover --gone %s`, which brings that back; with --without-backup it only ends this warning",
		ops.NodeList(view.Recovery().Gone)))
	return text, next, true
}
