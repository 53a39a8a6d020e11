package timeline

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"flotilla"
	"flotilla/catalog"
	"flotilla/quictransport/peerrpc"
	"flotilla/raft/wire"
	"flotilla/server/backup/internal/local"
	"flotilla/server/backup/internal/progress"
)

// historyService is the call with which two nodes exchange their HistoryState.
var historyService = peerrpc.NewService(
	"backup.history", peerrpc.Record[HistoryState](&local.Codec), peerrpc.Record[HistoryState](&local.Codec),
)

// maxClockJump is how far the wall clock may jump ahead of the monotonic clock before the folder is
// checked again. A virtual machine that is reverted together with its memory sees a larger jump.
const maxClockJump = 10 * time.Second

// HistoryState is what a node knows about the backup's folder (see ForkDetector). It is the request
// and the reply of historyService.
type HistoryState struct {
	// Series is the catalog.Backup.Series to which the other fields apply.
	Series uint64
	// Followed lists each series that the node used since it started, and the last one from before
	// its start. Registry.ChooseFolder recognizes the cluster's own timeline by them.
	Followed []uint64
	// Listed is true once the node or one of its peers listed the folder.
	Listed bool
	// Unverified holds the last piece of each group that is still unverified.
	Unverified []UnverifiedPiece
	// Fork describes the evidence of a fork. It is empty if no fork is known.
	Fork string `cut:"text"`
}

// ForkDetector decides whether this node may write to the folder. After a fork, an upload would mix
// two histories there. Nothing on reverted disks looks wrong, so the folder is the only evidence.
// The rules are:
//  1. A node uploads, sorts and deletes nothing until it has listed the folder, or received the
//     result of a listing from a running peer.
//  2. A group is unverified if its last piece in the folder is beyond its position. The group is
//     not uploaded until that piece was compared with its log and showed no fork. A piece that
//     cannot be compared, as when the log is compacted, is accepted without proof (pieceVerifier).
//  3. A piece is foreign if the local catalog cannot have produced it. Its group is unverified
//     until group 0 confirms that the local catalog is up to date.
//  4. A node that finds a fork uploads nothing more to that folder. It leaves a marker there,
//     because the logs show the fork only until they are compacted. The cluster then begins a new
//     timeline.
type ForkDetector struct {
	*local.Node
	positions    *progress.Positions
	requestRound func()

	Mu sync.Mutex
	// location identifies the folder that the fields below describe.
	location local.Folder
	// startedAt is when the node began to use that location, or last saw the clock jump.
	// clockCheckedAt is when it last checked for a jump.
	startedAt, clockCheckedAt time.Time
	// logEnds holds the last index of each local log at startedAt. It omits the keyspaces, whose
	// commands carry times.
	logEnds map[flotilla.GroupID]flotilla.Index
	// listedAt is when the node got the result of a listing, or zero before that.
	listedAt   time.Time
	Unverified map[flotilla.GroupID]UnverifiedPiece
	// fork describes the evidence that the folder holds another history. It is empty without a
	// fork.
	fork string
}

// Lock locks Mu, and returns the backup's present settings. It resets the detector if the folder
// changed or the clock jumped. The caller must unlock Mu.
func (d *ForkDetector) Lock() catalog.Backup {
	d.Mu.Lock()
	b, now := d.Host.View().Backup(), time.Now()
	if local.FolderOf(b) != d.location {
		d.location = local.FolderOf(b)
		d.fork = ""
		d.clockCheckedAt = time.Time{}
	}
	// Start over on the first call for a folder, and after a jump of the clock.
	checkedAt := d.clockCheckedAt
	if checkedAt.IsZero() || wallClockLead(checkedAt, now) > maxClockJump {
		d.startedAt, d.logEnds = now, d.logEndsOfOtherGroups()
		d.listedAt = time.Time{}
		d.Unverified = map[flotilla.GroupID]UnverifiedPiece{}
	}
	d.clockCheckedAt = now
	return b
}

// forgetListing makes the node list t's folder again before it uploads, if that is the present
// folder.
func (d *ForkDetector) forgetListing(t *local.Target) {
	d.Lock()
	defer d.Mu.Unlock()
	if d.location == local.FolderOf(t.Settings) {
		d.listedAt = time.Time{}
		clear(d.Unverified)
	}
}

// stateAtStart returns when the node began to use the folder, in Unix milliseconds, and where the
// log of g ended then. isKnown is false for a keyspace, and for a group without a local replica.
func (d *ForkDetector) stateAtStart(g flotilla.GroupID) (startedAt int64, logEnd flotilla.Index, isKnown bool) {
	d.Lock()
	defer d.Mu.Unlock()
	logEnd, isKnown = d.logEnds[g]
	return d.startedAt.UnixMilli(), logEnd, isKnown
}

// markVerified records that the log of g contains the commands of its last piece.
func (d *ForkDetector) markVerified(g flotilla.GroupID) {
	d.Mu.Lock()
	defer d.Mu.Unlock()
	delete(d.Unverified, g)
}

func (d *ForkDetector) logEndsOfOtherGroups() map[flotilla.GroupID]flotilla.Index {
	ends := map[flotilla.GroupID]flotilla.Index{}
	for g := range d.Host.View().Live() {
		if g.Name == "" && g.Hosted(d.Host.NodeID()) {
			if last, _, err := d.Host.Group(g.ID).LogEnd(); err == nil {
				ends[g.ID] = last
			}
		}
	}
	return ends
}

// wallClockLead returns how much more time the wall clock counted between two readings than the
// monotonic clock. Round(0) strips the monotonic reading from a time.
func wallClockLead(then, now time.Time) time.Duration {
	wall, monotonic := now.Round(0).Sub(then), now.Sub(then)
	return wall - monotonic
}

// MergeHistoryState merges what another node knows of the present series, and returns all that this
// node knows.
func (d *ForkDetector) MergeHistoryState(state HistoryState) HistoryState {
	b := d.Lock()
	defer d.Mu.Unlock()
	if state.Series == b.Series {
		d.fork = cmp.Or(d.fork, state.Fork)
		if state.Listed && d.listedAt.IsZero() {
			d.listedAt = time.Now()
			for _, pending := range state.Unverified {
				// The listing may contain two last pieces for one group id, under different names.
				// If one of them is foreign, keep that one.
				was, twice := d.Unverified[pending.Last.Group]
				if !twice || !isForeign(d.Host.View(), was.Last) {
					d.Unverified[pending.Last.Group] = pending
				}
			}
		}
	}

	return HistoryState{
		Series:     b.Series,
		Followed:   d.positions.JoinedSeries(),
		Listed:     !d.listedAt.IsZero(),
		Unverified: slices.Collect(maps.Values(d.Unverified)),
		Fork:       d.fork,
	}
}

func (d *ForkDetector) serveHistory(_ context.Context, _ flotilla.NodeID, state HistoryState) (HistoryState, error) {
	d.positions.SyncSeries()
	return d.MergeHistoryState(state), nil
}

// exchangeHistory sends state to all reachable nodes, and returns what this node knows after
// merging their replies.
func (d *ForkDetector) exchangeHistory(ctx context.Context, state HistoryState) HistoryState {
	ctx, cancel := context.WithTimeout(ctx, local.GossipTimeout)
	defer cancel()
	for _, reply := range historyService.Gather(ctx, d.Host, d.Host.Reached(), state) {
		d.MergeHistoryState(reply)
	}
	return d.MergeHistoryState(state)
}

// OwnsFolder reports whether this node may write to the folder: it was listed, and no fork is
// known.
//
// For local.FollowerCheckAfter after the listing, one unverified group also blocks all others,
// because a fork in one group is a fork in all. This applies only to a group that this node can
// verify: its local replica works, and a majority of its voters is reachable.
func (d *ForkDetector) OwnsFolder() bool {
	reached := d.Host.Reached()
	d.Lock()
	defer d.Mu.Unlock()
	for g, pending := range d.Unverified {
		if isForeign(d.Host.View(), pending.Last) {
			// A foreign piece is verified by group 0.
			g = wire.MetadataGroup
		}
		r, here := d.Host.Replica(g)
		if here && r.Err == nil && local.HasMajority(r.Voters, reached) &&
			time.Since(d.listedAt) < local.FollowerCheckAfter {
			return false
		}
	}
	return !d.listedAt.IsZero() && d.fork == ""
}

// IsUnverified reports whether g must not be uploaded yet, because its last piece is unverified.
func (d *ForkDetector) IsUnverified(g flotilla.GroupID) bool {
	d.Mu.Lock()
	defer d.Mu.Unlock()
	_, found := d.Unverified[g]
	return found
}

// knownHistory returns what this node knows of the folder, by merging an empty state.
func (d *ForkDetector) knownHistory() HistoryState { return d.MergeHistoryState(HistoryState{}) }

// needsListing reports whether the folder is not listed yet, and no fork is known.
func (h HistoryState) needsListing() bool { return !h.Listed && h.Fork == "" }

// NoteFork records evidence of a fork. The next upload round then leaves the folder.
func (d *ForkDetector) NoteFork(settings catalog.Backup, evidence string) {
	d.MergeHistoryState(HistoryState{Series: settings.Series, Fork: evidence})
	d.requestRound()
}
