package timeline

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"flotilla/catalog"
	"flotilla/internal/admin/tenant/certauth"
	"flotilla/internal/format/stage"
	"flotilla/raft/wire"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/local"
	"flotilla/server/backup/internal/progress"
	"flotilla/server/backup/internal/records"
)

// ForkCheck gathers the evidence for the ForkDetector, and leaves a folder that proves to hold
// another history. Only the goroutine of the upload rounds uses it.
type ForkCheck struct {
	*local.Node
	positions    *progress.Positions
	forks        *ForkDetector
	heartbeats   *Heartbeats
	registry     *Registry
	Verifier     *pieceVerifier
	afterListing func(context.Context, *local.Target)
}

// CheckHistory does the work that ForkDetector.OwnsFolder waits for: it lists the folder, and
// verifies the unverified groups. If it finds a fork, it makes the cluster begin a new timeline.
func (c *ForkCheck) CheckHistory(ctx context.Context, t *local.Target) error {
	known := c.forks.knownHistory()
	if known.Series != t.Settings.Series {
		return nil
	}
	if known.needsListing() {
		var err error
		known, err = c.obtainListing(ctx, t)
		if err != nil {
			return err
		}
	}

	fork := known.Fork
	if fork == "" {
		fork = c.findForkInLogs(ctx, t, known.Unverified)
	}
	if fork == "" {
		return nil
	}
	return c.leaveForkedFolder(ctx, t, fork)
}

// obtainListing gets the result of a listing of the folder from a peer, or else lists the folder.
// It returns what this node knows afterwards.
func (c *ForkCheck) obtainListing(ctx context.Context, t *local.Target) (HistoryState, error) {
	c.positions.FetchAllPositions(ctx, t)
	known := c.forks.exchangeHistory(ctx, HistoryState{})
	if known.needsListing() {
		state, err := c.ListHistory(ctx, t)
		if err != nil {
			return known, err
		}
		known = c.forks.MergeHistoryState(state)
	}
	// Also read from the bucket when each keyspace's backup was last found complete.
	c.afterListing(ctx, t)
	return known, nil
}

// findForkInLogs verifies the pieces against the logs of their groups. It returns a description of
// a fork, or "" if it finds none.
func (c *ForkCheck) findForkInLogs(ctx context.Context, t *local.Target, pieces []UnverifiedPiece) string {
	if c.Verifier.verifyPieces(ctx, t, pieces) == "" {
		return ""
	}
	// The sign of a fork may be false. A peer may have uploaded the piece after this node last
	// fetched the positions. If the leader's clock was ahead, the commands in the log are dated
	// later than that piece, and look like another history. So fetch the positions and check again.
	c.positions.FetchAllPositions(ctx, t)
	return c.Verifier.verifyPieces(ctx, t, pieces)
}

// leaveForkedFolder tells the peers of the fork, marks the folder, and moves on to a new timeline.
func (c *ForkCheck) leaveForkedFolder(ctx context.Context, t *local.Target, fork string) error {
	c.forks.exchangeHistory(ctx, HistoryState{Series: t.Settings.Series, Fork: fork})
	err := fmt.Errorf("the backup holds another history of this cluster: %s", fork)
	if !t.ForkMarked {
		bounded, cancel := context.WithTimeout(ctx, contents.ShipInterval)
		defer cancel()
		key := records.ForkKey(t.TimelineID, t.Settings.Series)
		putErr := t.Bucket.Put(bounded, key, local.MarkerContent())
		t.ForkMarked = putErr == nil
	}
	switch {
	case !c.CatalogHasLeader():
		return err // No timeline can begin without group 0, so report the fork.
	case !c.Leads(wire.MetadataGroup):
		return nil // The leader of group 0 begins the timeline, or reports why it cannot.
	}

	// A gone node must not begin a timeline, because a restore would take it for the latest.
	if shutOut := CheckNotShutOut(ctx, t, c.Host.View(), c.Host.NodeID()); errors.Is(shutOut, ErrShutOut) {
		return shutOut
	}
	// Nor must a clone, to which the uploads of its running original look like a fork.
	if refusal := c.heartbeats.CheckHeartbeat(ctx, t); refusal != nil {
		return errors.Join(err, refusal)
	}

	next := records.NewTimelineID()
	// An id from records.NextTimelineID marks the new timeline as a descendant of the old one, so a
	// recovery may take data from the old one. Use it only if the cluster was recovered from the
	// loss of nodes. A timeline that was left only because of a revert must not supply data.
	if r := c.Host.View().Recovery(); r.Index != 0 || len(r.Gone) > 0 {
		next = records.NextTimelineID(t.TimelineID)
	}
	if failure := c.registry.beginTimeline(ctx, *t, next); failure != nil {
		return errors.Join(err, failure)
	}
	c.Log.Warn("the backup holds another history of this cluster", "reason", fork)
	return nil
}

// ListHistory lists the folder, and returns the last piece of each group as unverified. It sets
// Fork in the result if the listing alone proves a fork.
func (c *ForkCheck) ListHistory(ctx context.Context, t *local.Target) (HistoryState, error) {
	ctx, cancel := c.WhileFollowed(ctx, t.Settings)
	defer cancel()
	startedAt, _, _ := c.forks.stateAtStart(wire.MetadataGroup)
	state := HistoryState{Series: t.Settings.Series, Listed: true}
	// Stop if the cluster was recovered without this node.
	if err := CheckNotShutOut(ctx, t, c.Host.View(), c.Host.NodeID()); err != nil {
		return state, err
	}

	// Any object in this folder is a fork marker.
	for _, err := range t.Bucket.List(ctx, records.ForksFolder(t.TimelineID)) {
		state.Fork = "a node found and marked the fork earlier"
		return state, err
	}

	r := t.Reader()
	// Keep the indexes: a node that starts without its peers is often about to be recovered, and
	// will need them again.
	defer c.Indexes.Share(r)()
	visit := func(history *contents.History) error {
		last := slices.MaxFunc(history.Pieces, func(a, b contents.Piece) int {
			return cmp.Or(cmp.Compare(a.To, b.To), cmp.Compare(a.Last, b.Last))
		})
		// If the folder marks the group as deleted and the catalog does not, that marker is the
		// piece to verify.
		if ends := history.OfKind(records.KindEnded); len(ends) > 0 && isForeign(c.Host.View(), ends[0].Extent) {
			last = ends[0]
		}
		state.Unverified = append(state.Unverified, UnverifiedPiece{last.Extent, startedAt})
		if len(history.OfKind(records.KindEnded)) == 0 && hasReusedID(c.Host.View(), last.Extent) {
			state.Fork = "the catalog does not know its keyspace " + last.Name
		}
		// Revisions that fall or jump without a reason show that the folder mixes two histories.
		if r.CheckRevisions(ctx, history) != nil {
			state.Fork = "it mixes two histories of keyspace " + last.Name
		}
		return nil
	}
	err := r.EachGroup(ctx, contents.NewestState, visit)
	// The inventory lists only the objects that a restore of the newest states needs. Without the
	// older objects, a history may seem mixed although it is not, so list them all.
	if err == nil && state.Fork != "" && r.UsedInventory {
		state.Fork, state.Unverified = "", nil
		err = r.EachGroup(ctx, contents.WholeHistory, visit)
	}

	// An empty folder gets its inventory and its sorted-up-to mark immediately. If that fails, the
	// first audit and the first sorting store them.
	if err == nil && len(state.Unverified) == 0 && !r.UsedInventory {
		ctx, cancel := context.WithTimeout(ctx, contents.ShipInterval)
		defer cancel()
		_ = (&contents.Inventory{Complete: true}).Store(ctx, t.Bucket, t.TimelineID)
		_ = t.RaiseSortedUpTo(ctx, c.Host.View())
	}
	return state, err
}

// isForeign reports whether the piece with the extent e contradicts the catalog: no earlier state
// of this catalog can have produced it. That is so if the catalog does not list the group as
// deleted, and one of these holds:
//   - The catalog does not know the group.
//   - The piece marks the group as deleted.
//   - The names differ, and neither is the temporary name of a keyspace that is set aside.
func isForeign(view *catalog.View, e records.Extent) bool {
	g, found := view.FindGroup(e.Group)
	temporary := g.Stage().IsSetAside() || g.WasResumed() || stage.IsSuccessorName(e.Name)
	otherName := g.Name != e.Name && !temporary
	return !contents.IsDeleted(view, e.Group) && (!found || e.Kind == records.KindEnded || otherName)
}

// hasReusedID reports whether the catalog deleted a group with the id of e's keyspace, but never
// knew a keyspace of that name. After a revert the catalog hands out the same ids again, so the
// tombstone belongs to another keyspace. If it were applied to e, the only copy would expire.
func hasReusedID(view *catalog.View, e records.Extent) bool {
	if e.Name == "" || stage.IsSuccessorName(e.Name) || !contents.IsDeleted(view, e.Group) {
		return false
	}
	_, isTaken := view.NameOwner(e.Name)
	return !isTaken && !certauth.WasDeleted(view, e.Name) && !view.MayHaveForgottenNames()
}
