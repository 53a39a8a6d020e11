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
	"flotilla/internal/cluster/peerrpc"
	"flotilla/internal/cluster/voters"
	"flotilla/raft/wire"
	"flotilla/server/backup/bucket"
)

// historyService exchanges what two nodes know about the backup's folder: whether it was listed,
// which groups are unverified, and whether it holds another history.
var historyService = peerrpc.NewService(
	"backup.history", peerrpc.Record[historyState](&codec), peerrpc.Record[historyState](&codec),
)

// maxClockJump is how far the wall clock may jump ahead of the monotonic clock before the folder is
// checked again. A virtual machine that is reverted together with its memory sees a larger jump.
const maxClockJump = 10 * time.Second

// historyState is what a node knows about the backup's folder (see forkDetector). It is the request
// and the reply of historyService.
type historyState struct {
	// Series is the catalog.Backup.Series to which this applies. A new series begins when the data
	// uploaded so far stops counting, as after a change of the backup's location.
	Series uint64
	// Followed has each series that the node has used since it started, and the last one from
	// before its start.
	Followed   []uint64
	Listed     bool
	Unverified []unverifiedPiece
	Fork       string `cut:"text"`
}

// forkDetector protects the backup from a cluster whose disks were all reverted to an earlier
// state. The backup's folder then holds a later history that the cluster has lost (a fork), and
// shipping (uploading) into it would mix the two. Nothing on the disks looks wrong, so the folder
// is the only evidence. The rules are:
//  1. A node ships, sorts and deletes nothing until it has listed the folder, or has received the
//     result of a listing from a running peer.
//  2. A group is unverified if its last piece (stored part of its history) in the folder is beyond
//     its position, the index up to which the nodes remember shipping it. The group waits until its
//     log proves to have those commands too.
//  3. A piece is foreign if the local catalog cannot have produced it. Its group is unverified
//     until group 0 confirms that catalog.
//  4. Once a node has found a fork, it ships nothing more to that folder. It leaves a marker object
//     there, because the logs show the fork only for a while. The cluster then begins a new life,
//     which is a history with a folder of its own.
type forkDetector struct {
	mu sync.Mutex
	of backupLocation
	// startedAt is when the node began to follow that location, or last saw the clock jump.
	// clockCheckedAt is when it last checked for a jump.
	startedAt, clockCheckedAt time.Time
	// listed is when the node got the result of a listing, or zero before that.
	listed     time.Time
	unverified map[flotilla.GroupID]unverifiedPiece
	// fork describes the evidence that the folder has another history. It is empty without a fork.
	fork string
}

// lockForkDetector locks and returns the fork detector, with the present settings. It resets the
// detector if the folder has changed or the clock has jumped. The caller must unlock it.
func (s *Shipper) lockForkDetector() (*forkDetector, catalog.Backup) {
	detector := &s.forkDetector
	detector.mu.Lock()
	b, now := s.host.View().Backup(), time.Now()
	if backupLocationOf(b) != detector.of {
		detector.of = backupLocationOf(b)
		detector.fork = ""
		detector.clockCheckedAt = time.Time{}
	}
	// Round(0) strips the monotonic reading, so the first difference is that of the wall clock.
	checkedAt := detector.clockCheckedAt
	if checkedAt.IsZero() || now.Round(0).Sub(checkedAt)-now.Sub(checkedAt) > maxClockJump {
		detector.startedAt = now
		detector.listed = time.Time{}
		detector.unverified = map[flotilla.GroupID]unverifiedPiece{}
	}
	detector.clockCheckedAt = now
	return detector, b
}

// mergeHistoryState merges what another node knows of the present series, and returns all that this
// node knows.
func (s *Shipper) mergeHistoryState(state historyState) historyState {
	detector, b := s.lockForkDetector()
	defer detector.mu.Unlock()
	if state.Series == b.Series {
		detector.fork = cmp.Or(detector.fork, state.Fork)
		if state.Listed && detector.listed.IsZero() {
			detector.listed = time.Now()
			for _, pending := range state.Unverified {
				// A group may appear under two names. A foreign piece takes precedence.
				was, twice := detector.unverified[pending.Last.Group]
				if !twice || !isForeign(s.host.View(), was.Last) {
					detector.unverified[pending.Last.Group] = pending
				}
			}
		}
	}

	var followed []uint64
	for series := range s.everFollowed.Range {
		followed = append(followed, series.(uint64))
	}
	return historyState{
		Series:     b.Series,
		Followed:   followed,
		Listed:     !detector.listed.IsZero(),
		Unverified: slices.Collect(maps.Values(detector.unverified)),
		Fork:       detector.fork,
	}
}

func (s *Shipper) serveHistory(_ context.Context, _ flotilla.NodeID, state historyState) (historyState, error) {
	s.followSeries()
	return s.mergeHistoryState(state), nil
}

// exchangeHistory sends state to all reachable nodes, and returns what this node knows after
// merging their replies.
func (s *Shipper) exchangeHistory(ctx context.Context, state historyState) historyState {
	ctx, cancel := context.WithTimeout(ctx, gossipTimeout)
	defer cancel()
	for _, reply := range historyService.Gather(ctx, s.host, s.host.Reached(), state) {
		s.mergeHistoryState(reply)
	}
	return s.mergeHistoryState(state)
}

// ownsFolder reports whether this node may write to the folder: it has been listed, and no fork is
// known. For a while after the listing, one unverified replica blocks all groups, because a fork in
// one group is a fork in all. A group whose majority is unreachable cannot be verified, so it
// blocks no other group.
func (s *Shipper) ownsFolder() bool {
	reached := s.host.Reached()
	detector, _ := s.lockForkDetector()
	defer detector.mu.Unlock()
	for g, pending := range detector.unverified {
		if isForeign(s.host.View(), pending.Last) {
			// It is group 0 that verifies a foreign piece.
			g = wire.MetadataGroup
		}
		r, here := s.host.Replica(g)
		if here && r.Err == nil && hasMajority(r.Voters, reached) && time.Since(detector.listed) < followerCheckAfter {
			return false
		}
	}
	return !detector.listed.IsZero() && detector.fork == ""
}

func hasMajority(ids, reached []flotilla.NodeID) bool {
	return voters.Count(ids, func(id flotilla.NodeID) voters.Facts {
		return voters.Facts{Down: !slices.Contains(reached, id)}
	}).HasQuorum()
}

func (s *Shipper) isUnverified(g flotilla.GroupID) bool {
	s.forkDetector.mu.Lock()
	defer s.forkDetector.mu.Unlock()
	_, found := s.forkDetector.unverified[g]
	return found
}

// checkHistory does the remaining work that ownsFolder waits for: it lists the folder, and verifies
// the unverified groups. If it finds a fork, it has the cluster begin another life, provided that
// the upgrade level allows that.
func (s *Shipper) checkHistory(ctx context.Context, t *target) error {
	// Merging an empty state only reads what this node knows.
	known := s.mergeHistoryState(historyState{})
	if known.Series != t.settings.Series {
		return nil
	}
	if !known.Listed && known.Fork == "" {
		s.fetchAllPositions(ctx, t)
		known = s.exchangeHistory(ctx, historyState{})
		if !known.Listed && known.Fork == "" {
			state, err := s.listHistory(ctx, t)
			if err != nil {
				return err
			}
			known = s.mergeHistoryState(state)
		}
		s.loadWatermarks(ctx, t)
	}

	if known.Fork == "" {
		if s.verifyPieces(ctx, t, known.Unverified) == "" {
			return nil
		}
		// verifyPieces has found a sign of a fork. Check again with fresh positions, because a peer
		// may have shipped the piece after this node last asked for them. If the leader's clock was
		// ahead, the log's commands are dated later than such a piece, as those of another history
		// would be.
		s.fetchAllPositions(ctx, t)
		known.Fork = s.verifyPieces(ctx, t, known.Unverified)
		if known.Fork == "" {
			return nil
		}
	}

	// There is a fork. Tell the peers, mark the folder, and move on to a new life.
	s.exchangeHistory(ctx, historyState{Series: t.settings.Series, Fork: known.Fork})
	err := fmt.Errorf("the backup has another history of this cluster: %s", known.Fork)
	if !t.forkMarked {
		bounded, cancel := context.WithTimeout(ctx, shipInterval)
		defer cancel()
		t.forkMarked = t.bucket.Put(
			bounded,
			fmt.Sprint(forksFolder(t.cluster), t.settings.Series),
			strings.NewReader(formatTime(time.Now().UnixMilli())),
		) == nil
	}
	switch {
	case !s.mayBeginLife() || !s.catalogHasLeader():
		return err
	case !s.leads(wire.MetadataGroup):
		return nil // The leader begins the life, or reports why it cannot.
	}

	next := newLifeID()
	// Only a recovered cluster links the new life to the old one. A recovery must take nothing from
	// a life that was left only because of a revert.
	if s.host.View().Recovery().Index != 0 {
		next = nextLifeID(t.cluster)
	}
	if failure := s.beginLife(ctx, *t, next); failure != nil {
		return errors.Join(err, failure)
	}
	s.log.Warn("the backup has another history of this cluster", "reason", known.Fork)
	return nil
}

func (s *Shipper) leads(g flotilla.GroupID) bool {
	r, _ := s.host.Replica(g)
	return r.Leader == s.host.NodeID() && r.Err == nil
}

// listHistory lists the folder, and returns the last piece of each group as unverified. If the
// folder marks a group as deleted and the catalog does not, it returns that marker instead.
func (s *Shipper) listHistory(ctx context.Context, t *target) (historyState, error) {
	ctx, cancel := s.whileFollowed(ctx, t.settings)
	defer cancel()
	detector, _ := s.lockForkDetector()
	startedAt := detector.startedAt.UnixMilli()
	detector.mu.Unlock()
	state := historyState{Series: t.settings.Series, Listed: true}
	if err := t.checkNotShutOut(ctx, s.host.View()); err != nil {
		return state, err
	}

	// Any object in this folder is the marker of a fork.
	for _, err := range t.bucket.List(ctx, forksFolder(t.cluster)) {
		state.Fork = "that was found before"
		return state, err
	}

	r, mayComplete := readerOf(t.bucket, t.cluster), mayCompleteInventory(s.host.View())
	visit := func(history *keyspaceHistory) error {
		last := slices.MaxFunc(history.pieces, func(a, b piece) int {
			return cmp.Or(cmp.Compare(a.To, b.To), cmp.Compare(a.Last, b.Last))
		})
		if ends := history.ofKind(kindEnded); len(ends) > 0 && isForeign(s.host.View(), ends[0].extent) {
			last = ends[0]
		}
		state.Unverified = append(state.Unverified, unverifiedPiece{last.extent, startedAt})
		if r.checkRevisions(ctx, history) != nil {
			state.Fork = "it is mixed in keyspace " + last.Name
		}
		return nil
	}
	err := r.eachGroup(ctx, newestState, visit)
	// The inventory, which can replace a listing, has only the objects that the newest states need.
	// Without the older ones, a history may seem mixed although it is not, so list them all.
	if err == nil && state.Fork != "" && r.tookInventory {
		state.Fork, state.Unverified = "", nil
		err = r.eachGroup(ctx, wholeHistory, visit)
	}

	// An empty folder gets its inventory immediately. If that fails, the first audit stores one.
	if err == nil && mayComplete && len(state.Unverified) == 0 && !r.tookInventory {
		ctx, cancel := context.WithTimeout(ctx, shipInterval)
		defer cancel()
		_ = (&inventory{complete: true}).store(ctx, t.bucket, t.cluster)
	}
	return state, err
}

// isForeign reports whether a piece contradicts the catalog: no earlier state of this catalog can
// have produced it. That is so if the catalog does not have the group as deleted, and one of
// these holds:
//   - The catalog does not know the group.
//   - The piece marks the group as deleted.
//   - The names differ, and neither is the temporary name that a restore gives.
func isForeign(view *catalog.View, e extent) bool {
	g, found := view.FindGroup(e.Group)
	temporary := g.Until != 0 || strings.Contains(e.Name, "-restoring-")
	return !isDeleted(view, e.Group) && (!found || e.Kind == kindEnded || g.Name != e.Name && !temporary)
}

func (e extent) subject() string {
	if e.Name == "" {
		return fmt.Sprint("group ", e.Group)
	}
	return "keyspace " + e.Name
}

// readerOf returns a Reader of a life for use on a node, which has no private key. As long as the
// life's marker can be downloaded, a pack that cannot be downloaded does not fail a listing.
func readerOf(b bucket.Bucket, life wire.ClusterID) *Reader {
	return &Reader{
		bucket:  retryingBucket{b},
		cluster: life,
		marker:  bucket.Object{Key: clustersFolder + life.String()},
	}
}

// eachGroup visits what the folder has of each group, in packs or sorted, as a restore would
// find it.
func (r *Reader) eachGroup(ctx context.Context, need scope, visit func(*keyspaceHistory) error) error {
	if err := r.eachKeyspace(ctx, "", need, visit); err != nil {
		return err
	}
	return eachHistory(ctx, r.bucket, r.cluster, groupsFolder(r.cluster), visit)
}

// whileFollowed returns a context for long work, which ends when the backup's settings change. This
// lets an operator leave a hanging bucket for another.
func (s *Shipper) whileFollowed(ctx context.Context, b catalog.Backup) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithTimeout(ctx, maintenanceTimeout)
	s.tasks.Go(func() {
		for view := range s.host.Topology(ctx) {
			if !view.Backup().Equal(b) {
				cancel()
			}
		}
	})
	return ctx, cancel
}
