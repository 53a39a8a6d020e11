package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"flotilla"
	"flotilla/catalog"
	"flotilla/internal/admin/tenant/certauth"
	"flotilla/internal/format/stage"
	"flotilla/quictransport/peerrpc"
	"flotilla/raft/voters"
	"flotilla/raft/wire"
	"flotilla/server/backup/bucket"
	"flotilla/server/backup/internal/records"
)

// This file detects forks. The backup of a cluster is a folder in a bucket, and the Shipper of each
// node uploads ("ships") the commands of its groups there. If all disks of the cluster are reverted
// to an earlier state, the folder has commands that the cluster has lost. That is a fork. The rules
// against it are at forkDetector. The file uses these words:
//   - A timeline is one history of the cluster, and has a folder of its own.
//   - A piece is a stored part of one group's history. An extent says which part that is.
//   - A group's position is the log index up to which the nodes remember having shipped it.
//   - A target is the opened bucket with the backup's settings.
//
// historyService is the call with which two nodes exchange their historyState.
var historyService = peerrpc.NewService(
	"backup.history", peerrpc.Record[historyState](&codec), peerrpc.Record[historyState](&codec),
)

// maxClockJump is how far the wall clock may jump ahead of the monotonic clock before the folder is
// checked again. A virtual machine that is reverted together with its memory sees a larger jump.
const maxClockJump = 10 * time.Second

// historyState is what a node knows about the backup's folder (see forkDetector). It is the request
// and the reply of historyService.
type historyState struct {
	// Series is the catalog.Backup.Series to which the other fields apply. A new series begins when
	// the data uploaded so far stops counting, as after a change of the backup's location.
	Series uint64
	// Followed lists each series that the node has used since it started, and the last one from
	// before its start. chooseFolder recognizes the cluster's own timeline by them.
	Followed []uint64
	// Listed says that the node has the result of a listing of the folder.
	Listed bool
	// Unverified has the last piece (in the field Last) of each group that is still unverified.
	Unverified []unverifiedPiece
	// Fork describes the evidence of a fork. It is empty if no fork is known.
	Fork string `cut:"text"`
}

// forkDetector protects the backup after a fork. Shipping into the folder would then mix two
// histories. Nothing on the reverted disks looks wrong, so the folder is the only evidence. The
// rules are:
//  1. A node ships, sorts and deletes nothing until it has listed the folder, or has received the
//     result of a listing from a running peer.
//  2. A group is unverified if its last piece in the folder is beyond its position. The group is
//     not shipped until its log proves to have the commands of that piece too.
//  3. A piece is foreign if the local catalog cannot have produced it. Its group is unverified
//     until group 0 confirms that catalog.
//  4. Once a node has found a fork, it ships nothing more to that folder. It leaves a marker object
//     there, because the logs show the fork only for a while. The cluster then begins a new
//     timeline.
type forkDetector struct {
	*Node
	positions    *Positions
	requestRound func()

	mu sync.Mutex
	// location identifies the folder that the fields below describe.
	location backupLocation
	// startedAt is when the node began to use that location, or last saw the clock jump.
	// clockCheckedAt is when it last checked for a jump.
	startedAt, clockCheckedAt time.Time
	// logEnds has the last index that the local log of each group had at startedAt. It leaves out
	// the keyspaces, whose commands have times.
	logEnds map[flotilla.GroupID]flotilla.Index
	// listedAt is when the node got the result of a listing, or zero before that.
	listedAt   time.Time
	unverified map[flotilla.GroupID]unverifiedPiece
	// fork describes the evidence that the folder has another history. It is empty without a fork.
	fork string
}

// lock locks the detector, and returns the backup's present settings. It resets the detector if the folder has changed or the clock has jumped. The caller
// must unlock it.
func (d *forkDetector) lock() catalog.Backup {
	d.mu.Lock()
	b, now := d.host.View().Backup(), time.Now()
	if backupLocationOf(b) != d.location {
		d.location = backupLocationOf(b)
		d.fork = ""
		d.clockCheckedAt = time.Time{}
	}
	// Start over on the first call for a folder, and after a jump of the clock.
	checkedAt := d.clockCheckedAt
	if checkedAt.IsZero() || wallClockLead(checkedAt, now) > maxClockJump {
		d.startedAt, d.logEnds = now, d.logEndsOfOtherGroups()
		d.listedAt = time.Time{}
		d.unverified = map[flotilla.GroupID]unverifiedPiece{}
	}
	d.clockCheckedAt = now
	return b
}

// forgetListing makes the node list t's folder again before it ships, if that is the present one.
func (d *forkDetector) forgetListing(t *target) {
	d.lock()
	defer d.mu.Unlock()
	if d.location == backupLocationOf(t.settings) {
		d.listedAt = time.Time{}
		clear(d.unverified)
	}
}

// stateAtStart returns when the node began to use the folder, in Unix milliseconds, and where the
// log of g ended then. isKnown is false for a keyspace, and for a group without a local replica.
func (d *forkDetector) stateAtStart(g flotilla.GroupID) (startedAt int64, logEnd flotilla.Index, isKnown bool) {
	d.lock()
	defer d.mu.Unlock()
	logEnd, isKnown = d.logEnds[g]
	return d.startedAt.UnixMilli(), logEnd, isKnown
}

// markVerified records that the log of g contains the commands of its last piece.
func (d *forkDetector) markVerified(g flotilla.GroupID) {
	d.mu.Lock()
	defer d.mu.Unlock()
	delete(d.unverified, g)
}

func (d *forkDetector) logEndsOfOtherGroups() map[flotilla.GroupID]flotilla.Index {
	ends := map[flotilla.GroupID]flotilla.Index{}
	for g := range d.host.View().Live() {
		if g.Name == "" && g.Hosted(d.host.NodeID()) {
			if last, _, err := d.host.Group(g.ID).LogEnd(); err == nil {
				ends[g.ID] = last
			}
		}
	}
	return ends
}

// wallClockLead returns how much more time the wall clock has counted between two readings than the
// monotonic clock. Round(0) strips the monotonic reading from a time.
func wallClockLead(then, now time.Time) time.Duration {
	wall, monotonic := now.Round(0).Sub(then), now.Sub(then)
	return wall - monotonic
}

// mergeHistoryState merges what another node knows of the present series, and returns all that this
// node knows.
func (d *forkDetector) mergeHistoryState(state historyState) historyState {
	b := d.lock()
	defer d.mu.Unlock()
	if state.Series == b.Series {
		d.fork = cmp.Or(d.fork, state.Fork)
		if state.Listed && d.listedAt.IsZero() {
			d.listedAt = time.Now()
			for _, pending := range state.Unverified {
				// The listing may have two last pieces for one group id, under different names. If
				// one of them is foreign, keep that one.
				was, twice := d.unverified[pending.Last.Group]
				if !twice || !isForeign(d.host.View(), was.Last) {
					d.unverified[pending.Last.Group] = pending
				}
			}
		}
	}

	var followed []uint64
	for series := range d.positions.joinedSeries.Range {
		followed = append(followed, series.(uint64))
	}
	return historyState{
		Series:     b.Series,
		Followed:   followed,
		Listed:     !d.listedAt.IsZero(),
		Unverified: slices.Collect(maps.Values(d.unverified)),
		Fork:       d.fork,
	}
}

func (d *forkDetector) serveHistory(_ context.Context, _ flotilla.NodeID, state historyState) (historyState, error) {
	d.positions.syncSeries()
	return d.mergeHistoryState(state), nil
}

// exchangeHistory sends state to all reachable nodes, and returns what this node knows after
// merging their replies.
func (d *forkDetector) exchangeHistory(ctx context.Context, state historyState) historyState {
	ctx, cancel := context.WithTimeout(ctx, gossipTimeout)
	defer cancel()
	for _, reply := range historyService.Gather(ctx, d.host, d.host.Reached(), state) {
		d.mergeHistoryState(reply)
	}
	return d.mergeHistoryState(state)
}

// ownsFolder reports whether this node may write to the folder: it has been listed, and no fork
// is known.
//
// For the time followerCheckAfter after the listing, one unverified group also blocks all others,
// because a fork in one group is a fork in all. This applies only to a group that this node can
// verify: it has a working replica here, and a majority of its voters is reachable.
func (d *forkDetector) ownsFolder() bool {
	reached := d.host.Reached()
	d.lock()
	defer d.mu.Unlock()
	for g, pending := range d.unverified {
		if isForeign(d.host.View(), pending.Last) {
			// It is group 0 that verifies a foreign piece.
			g = wire.MetadataGroup
		}
		r, here := d.host.Replica(g)
		if here && r.Err == nil && hasMajority(r.Voters, reached) &&
			time.Since(d.listedAt) < followerCheckAfter {
			return false
		}
	}
	return !d.listedAt.IsZero() && d.fork == ""
}

// hasMajority reports whether a majority of the voters ids is among the reached nodes.
func hasMajority(ids, reached []flotilla.NodeID) bool {
	return voters.Count(ids, func(id flotilla.NodeID) voters.Facts {
		return voters.Facts{Down: !slices.Contains(reached, id)}
	}).HasQuorum()
}

func (d *forkDetector) isUnverified(g flotilla.GroupID) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	_, found := d.unverified[g]
	return found
}

// ForkCheck gathers the evidence for the fork detector, and leaves a folder that proves to hold
// another history. Only the goroutine of the rounds uses it.
type ForkCheck struct {
	*Node
	positions    *Positions
	forks        *forkDetector
	heartbeats   *heartbeats
	registry     *Registry
	verifier     *pieceVerifier
	afterListing func(context.Context, *target)
}

// checkHistory does the remaining work that ownsFolder waits for: it lists the folder, and verifies
// the unverified groups. If it finds a fork, it has the cluster begin another timeline.
func (c *ForkCheck) checkHistory(ctx context.Context, t *target) error {
	known := c.forks.knownHistory()
	if known.Series != t.settings.Series {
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

// knownHistory returns what this node knows of the folder, by merging an empty state.
func (d *forkDetector) knownHistory() historyState { return d.mergeHistoryState(historyState{}) }

// needsListing reports whether the node has neither the result of a listing nor knows of a fork.
func (h historyState) needsListing() bool { return !h.Listed && h.Fork == "" }

// obtainListing gets the result of a listing of the folder from a peer, or else lists the folder.
// It returns what this node knows afterwards.
func (c *ForkCheck) obtainListing(ctx context.Context, t *target) (historyState, error) {
	c.positions.fetchAllPositions(ctx, t)
	known := c.forks.exchangeHistory(ctx, historyState{})
	if known.needsListing() {
		state, err := c.listHistory(ctx, t)
		if err != nil {
			return known, err
		}
		known = c.forks.mergeHistoryState(state)
	}
	// Also read from the bucket when each keyspace's backup was last found complete.
	c.afterListing(ctx, t)
	return known, nil
}

// findForkInLogs verifies the pieces against the logs of their groups. It returns a description of
// a fork, or "" if it finds none.
func (c *ForkCheck) findForkInLogs(ctx context.Context, t *target, pieces []unverifiedPiece) string {
	if c.verifier.verifyPieces(ctx, t, pieces) == "" {
		return ""
	}
	// The sign of a fork may be false. A peer may have shipped the piece after this node last
	// fetched the positions. If the leader's clock was ahead, the commands in the log are dated
	// later than that piece, and so look like those of another history. So fetch the positions and
	// check again.
	c.positions.fetchAllPositions(ctx, t)
	return c.verifier.verifyPieces(ctx, t, pieces)
}

// leaveForkedFolder tells the peers of the fork, marks the folder, and moves on to a new timeline.
func (c *ForkCheck) leaveForkedFolder(ctx context.Context, t *target, fork string) error {
	c.forks.exchangeHistory(ctx, historyState{Series: t.settings.Series, Fork: fork})
	err := fmt.Errorf("the backup has another history of this cluster: %s", fork)
	if !t.forkMarked {
		bounded, cancel := context.WithTimeout(ctx, shipInterval)
		defer cancel()
		key := records.ForkKey(t.timelineID, t.settings.Series)
		putErr := t.bucket.Put(bounded, key, strings.NewReader(formatTime(time.Now().UnixMilli())))
		t.forkMarked = putErr == nil
	}
	switch {
	case !c.catalogHasLeader():
		return err // No life can begin without group 0, so report the fork.
	case !c.leads(wire.MetadataGroup):
		return nil // The leader of group 0 begins the life, or reports why it cannot.
	}

	// A node that was given up must not begin a timeline, which would pass for the latest.
	if shutOut := checkNotShutOut(ctx, t, c.host.View(), c.host.NodeID()); errors.Is(shutOut, errShutOut) {
		return shutOut
	}
	// Nor must a clone, to which its running original's uploads look like a fork.
	if refusal := c.heartbeats.checkHeartbeat(ctx, t); refusal != nil {
		return errors.Join(err, refusal)
	}

	next := records.NewTimelineID()
	// records.NextTimelineID gives an id that marks the new timeline as the successor of the old
	// one, so that a recovery may take data from the old one. Use it only if the cluster has been
	// recovered from the loss of nodes. A timeline that was left only because of a revert must not
	// supply data.
	if r := c.host.View().Recovery(); r.Index != 0 || len(r.Gone) > 0 {
		next = records.NextTimelineID(t.timelineID)
	}
	if failure := c.registry.beginTimeline(ctx, *t, next); failure != nil {
		return errors.Join(err, failure)
	}
	c.log.Warn("the backup has another history of this cluster", "reason", fork)
	return nil
}

func (n *Node) leads(g flotilla.GroupID) bool {
	r, _ := n.host.Replica(g)
	return r.Leader == n.host.NodeID() && r.Err == nil
}

// listHistory lists the folder, and returns the last piece of each group as unverified. If the
// folder marks a group as deleted (with a piece of records.KindEnded) and the catalog does not, it
// returns that marker as the group's last piece. It sets Fork in the result if the listing alone
// proves a fork.
func (c *ForkCheck) listHistory(ctx context.Context, t *target) (historyState, error) {
	ctx, cancel := c.whileFollowed(ctx, t.settings)
	defer cancel()
	startedAt, _, _ := c.forks.stateAtStart(wire.MetadataGroup)
	state := historyState{Series: t.settings.Series, Listed: true}
	// Stop if the cluster was recovered without this node.
	if err := checkNotShutOut(ctx, t, c.host.View(), c.host.NodeID()); err != nil {
		return state, err
	}

	// Any object in this folder is the marker of a fork.
	for _, err := range t.bucket.List(ctx, records.ForksFolder(t.timelineID)) {
		state.Fork = "that was found before"
		return state, err
	}

	// The inventory is a stored list of objects, which a Reader can use in place of a listing.
	r := t.reader()
	// A node that starts without its peers is often about to be recovered.
	defer c.indexes.share(r)()
	visit := func(history *History) error {
		last := slices.MaxFunc(history.pieces, func(a, b piece) int {
			return cmp.Or(cmp.Compare(a.To, b.To), cmp.Compare(a.Last, b.Last))
		})
		// The folder says that the group was deleted, and the catalog does not. That piece is then
		// the one to verify.
		if ends := history.ofKind(records.KindEnded); len(ends) > 0 && isForeign(c.host.View(), ends[0].Extent) {
			last = ends[0]
		}
		state.Unverified = append(state.Unverified, unverifiedPiece{last.Extent, startedAt})
		if len(history.ofKind(records.KindEnded)) == 0 && hasReusedID(c.host.View(), last.Extent) {
			state.Fork = "the catalog has never had its keyspace " + last.Name
		}
		// Revisions that fall or jump without a reason show that the folder mixes two histories.
		if r.checkRevisions(ctx, history) != nil {
			state.Fork = "it is mixed in keyspace " + last.Name
		}
		return nil
	}
	err := r.eachGroup(ctx, newestState, visit)
	// The inventory has only the objects that are needed to restore the newest states. Without the
	// older objects, a history may seem mixed although it is not, so list them all.
	if err == nil && state.Fork != "" && r.usedInventory {
		state.Fork, state.Unverified = "", nil
		err = r.eachGroup(ctx, wholeHistory, visit)
	}

	// An empty folder gets its inventory and its floor immediately. If that fails, the first audit
	// and the first sorting store them.
	if err == nil && len(state.Unverified) == 0 && !r.usedInventory {
		ctx, cancel := context.WithTimeout(ctx, shipInterval)
		defer cancel()
		_ = (&inventory{complete: true}).store(ctx, t.bucket, t.timelineID)
		_ = t.raiseSortedUpTo(ctx, c.host.View())
	}
	return state, err
}

// isForeign reports whether the piece with the extent e contradicts the catalog: no earlier state
// of this catalog can have produced it. That is so if the catalog does not have the group as
// deleted, and one of these holds:
//   - The catalog does not know the group.
//   - The piece marks the group as deleted.
//   - The names differ, and neither is the temporary name of a keyspace that is set aside.
func isForeign(view *catalog.View, e records.Extent) bool {
	g, found := view.FindGroup(e.Group)
	temporary := g.Stage().IsSetAside() || g.WasResumed() || stage.IsSuccessorName(e.Name)
	otherName := g.Name != e.Name && !temporary
	return !isDeleted(view, e.Group) && (!found || e.Kind == records.KindEnded || otherName)
}

// hasReusedID reports whether the catalog has deleted a group with the id of the keyspace in e, but
// has never had a keyspace of that name. A revert makes the catalog give ids out again, so that
// tombstone is another keyspace's. Taken for e's, it would let the only copy expire.
func hasReusedID(view *catalog.View, e records.Extent) bool {
	if e.Name == "" || stage.IsSuccessorName(e.Name) || !isDeleted(view, e.Group) {
		return false
	}
	_, isTaken := view.NameOwner(e.Name)
	return !isTaken && !certauth.WasDeleted(view, e.Name) && !view.MayHaveForgottenNames()
}

// subjectOf names the group or keyspace of e, for messages.
func subjectOf(e records.Extent) string {
	if e.Name == "" {
		return fmt.Sprint("group ", e.Group)
	}
	return "keyspace " + e.Name
}

// NewReader returns a Reader of a timeline for use on a node, which has no private key to decrypt
// with. The Reader's marker is the object that announces the timeline in the bucket. As long as
// that object can be downloaded, a pack that cannot be downloaded does not fail a listing.
func NewReader(b bucket.Bucket, timeline wire.ClusterID) *Reader {
	return &Reader{
		bucket:     retryingBucket{b},
		timelineID: timeline,
		marker:     bucket.Object{Key: records.ClusterKey(timeline)},
	}
}

// eachGroup calls visit with the pieces of each group, first for the keyspaces and then for the
// other groups. Like a restore, it finds both the sorted pieces and those in packs. need says
// whether it looks for the whole history or only for the pieces of the newest state.
func (r *Reader) eachGroup(ctx context.Context, need scope, visit func(*History) error) error {
	if err := r.eachKeyspace(ctx, "", need, visit); err != nil {
		return err
	}
	return r.eachSnapshotHistory(ctx, records.GroupsFolder(r.timelineID), need, visit)
}

// whileFollowed returns a context for long work under the backup settings b. It ends when the
// catalog has other settings, or after maintenanceTimeout. This lets an operator leave a hanging
// bucket for another.
func (n *Node) whileFollowed(ctx context.Context, b catalog.Backup) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithTimeout(ctx, maintenanceTimeout)
	n.tasks.Go(func() {
		for view := range n.host.Topology(ctx) {
			if !view.Backup().Equal(b) {
				cancel()
			}
		}
	})
	return ctx, cancel
}
