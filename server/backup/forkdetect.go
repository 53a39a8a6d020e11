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

// historyService tells a node that the folder has another history, and answers with what that node
// knows of the folder.
var historyService = peerrpc.NewService(
	"backup.history", peerrpc.Record[historyState](&codec), peerrpc.Record[historyState](&codec),
)

// maxClockJump is how far the wall clock may jump ahead of the node's own timers. A machine that is
// reverted with its memory sees more.
const maxClockJump = 10 * time.Second

// historyState is the request and the reply of historyService.
type historyState struct {
	Series uint64
	// Followed has the series that the node has followed since it started, and the last one before.
	Followed   []uint64
	Listed     bool
	Unverified []unverifiedPiece
	Fork       string `cut:"text"`
}

// forkDetector keeps a cluster whose disks were all reverted from shipping into a folder that holds
// the later history which it has lost. Nothing on such disks looks wrong, so the folder is the only
// evidence.
//
//  1. A node ships, sorts and deletes nothing until it has listed the folder, or has taken over the
//     result from a running peer.
//  2. A group of which the folder has more than any node remembers is unverified. It waits until
//     its log proves to have that too. A group that the local catalog cannot have had is unverified
//     until group 0 confirms that catalog.
//  3. Once a node has found a fork, it ships nothing more to that folder. It leaves a marker object
//     there, because the logs show the fork only for a while.
type forkDetector struct {
	mu sync.Mutex
	of backupLocation
	// startedAt is when the node began to follow that location, or last saw the clock jump.
	// clockCheckedAt is when it last checked for a jump.
	startedAt, clockCheckedAt time.Time
	listed                    time.Time
	unverified                map[flotilla.GroupID]unverifiedPiece
	// fork says what shows that the folder has another history.
	fork string
}

// lockForkDetector returns the present settings, and the fork detector of their folder. The caller
// unlocks that.
func (s *Shipper) lockForkDetector() (*forkDetector, catalog.Backup) {
	h := &s.forkDetector
	h.mu.Lock()
	b, now := s.host.View().Backup(), time.Now()
	if backupLocationOf(b) != h.of {
		h.of = backupLocationOf(b)
		h.fork = ""
		h.clockCheckedAt = time.Time{}
	}
	if h.clockCheckedAt.IsZero() || now.Round(0).Sub(h.clockCheckedAt)-now.Sub(h.clockCheckedAt) > maxClockJump {
		h.startedAt = now
		h.listed = time.Time{}
		h.unverified = map[flotilla.GroupID]unverifiedPiece{}
	}
	h.clockCheckedAt = now
	return h, b
}

// mergeHistoryState merges what another node knows of the present series, and returns all that this
// node knows.
func (s *Shipper) mergeHistoryState(state historyState) historyState {
	h, b := s.lockForkDetector()
	defer h.mu.Unlock()
	if state.Series == b.Series {
		h.fork = cmp.Or(h.fork, state.Fork)
		if state.Listed && h.listed.IsZero() {
			h.listed = time.Now()
			for _, d := range state.Unverified {
				// a group may have two names
				if was, twice := h.unverified[d.Last.Group]; !twice || !isForeign(s.host.View(), was.Last) {
					h.unverified[d.Last.Group] = d
				}
			}
		}
	}

	var followed []uint64
	for series := range s.everFollowed.Range {
		followed = append(followed, series.(uint64))
	}
	return historyState{b.Series, followed, !h.listed.IsZero(), slices.Collect(maps.Values(h.unverified)), h.fork}
}

func (s *Shipper) serveHistory(_ context.Context, _ flotilla.NodeID, state historyState) (historyState, error) {
	s.followSeries()
	return s.mergeHistoryState(state), nil
}

func (s *Shipper) exchangeHistory(ctx context.Context, state historyState) historyState {
	ctx, cancel := context.WithTimeout(ctx, gossipTimeout)
	defer cancel()
	for _, reply := range historyService.Gather(ctx, s.host, s.host.Reached(), state) {
		s.mergeHistoryState(reply)
	}
	return s.mergeHistoryState(state)
}

// ownsFolder reports whether this node may write to the folder. For a while one unverified replica
// blocks all groups, because a fork in one group is a fork in all. A group whose majority is out of
// reach cannot be verified, so it blocks no other.
func (s *Shipper) ownsFolder() bool {
	reached := s.host.Reached()
	h, _ := s.lockForkDetector()
	defer h.mu.Unlock()
	for g, d := range h.unverified {
		if isForeign(s.host.View(), d.Last) {
			g = wire.MetadataGroup
		}
		r, here := s.host.Replica(g)
		if here && r.Err == nil && hasMajority(r.Voters, reached) && time.Since(h.listed) < followerCheckAfter {
			return false
		}
	}
	return !h.listed.IsZero() && h.fork == ""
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

// checkHistory does what is left to do for ownsFolder. After a fork it has the cluster begin
// another incarnation, if its level allows that.
func (s *Shipper) checkHistory(ctx context.Context, t *target) error {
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
		// A peer may have shipped the piece after this node asked for the positions. If the
		// leader's clock was ahead, its commands are then later than the piece, as those of another
		// history would be.
		s.fetchAllPositions(ctx, t)
		known.Fork = s.verifyPieces(ctx, t, known.Unverified)
		if known.Fork == "" {
			return nil
		}
	}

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
	if s.leads(wire.MetadataGroup) && s.mayBeginIncarnation() {
		next := newIncarnationID()
		// a recovery takes nothing from a life that was only left by a revert
		if s.host.View().Recovery().Index != 0 {
			next = nextIncarnationID(t.cluster)
		}
		err = errors.Join(err, s.beginIncarnation(ctx, *t, next))
	}
	return err
}

func (s *Shipper) leads(g flotilla.GroupID) bool {
	r, _ := s.host.Replica(g)
	return r.Leader == s.host.NodeID() && r.Err == nil
}

// listHistory finds the last piece of each group in the folder. If the catalog cannot have led to a
// group's end, it takes that instead.
func (s *Shipper) listHistory(ctx context.Context, t *target) (historyState, error) {
	ctx, cancel := s.whileFollowed(ctx, t.settings)
	defer cancel()
	h, _ := s.lockForkDetector()
	startedAt := h.startedAt.UnixMilli()
	h.mu.Unlock()
	state := historyState{Series: t.settings.Series, Listed: true}
	if err := t.checkNotShutOut(ctx, s.host.View()); err != nil {
		return state, err
	}

	for _, err := range t.bucket.List(ctx, forksFolder(t.cluster)) {
		state.Fork = "that was found before"
		return state, err
	}

	err := t.eachGroup(ctx, func(l *keyspaceHistory) error {
		last := slices.MaxFunc(l.pieces, func(a, b piece) int {
			return cmp.Or(cmp.Compare(a.To, b.To), cmp.Compare(a.Last, b.Last))
		})
		if ends := l.ofKind(kindEnded); len(ends) > 0 && isForeign(s.host.View(), ends[0].extent) {
			last = ends[0]
		}
		state.Unverified = append(state.Unverified, unverifiedPiece{last.extent, startedAt})
		if readerOf(t.bucket, t.cluster).checkRevisions(ctx, l) != nil {
			state.Fork = "it is mixed in keyspace " + last.Name
		}
		return nil
	})
	return state, err
}

// isForeign reports whether no earlier state of the catalog can have led to a piece.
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

// readerOf returns a node's reader of a life, which has no private key. If the marker can be read,
// a pack that cannot stops nothing.
func readerOf(b bucket.Bucket, life wire.ClusterID) *Reader {
	return &Reader{
		bucket:  retryingBucket{b},
		cluster: life,
		marker:  bucket.Object{Key: clustersFolder + life.String()},
	}
}

// eachGroup visits what the folder has of each group, in packs or sorted, as a restore would
// find it.
func (t *target) eachGroup(ctx context.Context, visit func(*keyspaceHistory) error) error {
	if err := readerOf(t.bucket, t.cluster).eachKeyspace(ctx, "", visit); err != nil {
		return err
	}
	return eachHistory(ctx, t.bucket, t.cluster, groupsFolder(t.cluster), visit)
}

// whileFollowed returns a context for long work, which ends when the settings change. So a bucket
// that hangs can be left for another.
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
