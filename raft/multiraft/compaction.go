package multiraft

import (
	"cmp"
	"math"
	"slices"
	"sort"

	"flotilla/raft"
	"flotilla/raft/wire"
)

// Compacting a log means dropping old entries that a snapshot covers. A log is not cut right up to
// its snapshot, because others may still need those entries: a follower that lags, a state machine
// that restarts, or a reader outside the engine, such as a backup. Followers and the reader are
// each allowed a bounded number of bytes. logSizes converts such a bound into a log index, and
// worker.compact drops the entries that nobody needs.
//
// In this file, s is a group's record of its snapshots. s.newest is the index of the newest one,
// and s.bytes is the size of the state in it.

// neededBytes is the most log that is kept for the outside reader, which names its position through
// Config.NeededAfter. On a node with many groups that bound shrinks, but not below minNeededBytes.
// That lets the reader stall for minutes if the group is busy, and for hours otherwise. A large
// state raises the bound (lagAllowance).
const neededBytes, minNeededBytes = 256 << 20, 16 << 20

// logSizes estimates how many bytes of log follow an index. It keeps a running total of the
// entries' sizes, and records that total in checkpoints at regular distances.
type logSizes struct {
	total       int64 // bytes of all entries counted
	checkpoints []sizeCheckpoint
}

// sizeCheckpoint records the running total after the entry at index.
type sizeCheckpoint struct {
	index wire.Index
	total int64
}

// start resets the count. The log begins after base. bytes is the size of the entries after base,
// up to and including index.
func (sizes *logSizes) start(base, index wire.Index, bytes int64) {
	sizes.total = bytes
	sizes.checkpoints = append(sizes.checkpoints[:0], sizeCheckpoint{index: base})
	if index > base {
		sizes.checkpoints = append(sizes.checkpoints, sizeCheckpoint{index: index, total: bytes})
	}
}

// add counts an entry. It sets a checkpoint every step bytes, and reports whether it did.
func (sizes *logSizes) add(index wire.Index, size, step int64) bool {
	sizes.total += size
	if n := len(sizes.checkpoints); n > 0 && sizes.total-sizes.checkpoints[n-1].total < step {
		return false
	}
	sizes.checkpoints = append(sizes.checkpoints, sizeCheckpoint{index: index, total: sizes.total})
	return true
}

// before returns the index of the newest checkpoint that is followed by at least bytes of log, or 0
// if there is none. So dropping the log up to that index keeps at least that many bytes.
func (sizes *logSizes) before(bytes int64) wire.Index {
	at := sort.Search(len(sizes.checkpoints), func(i int) bool {
		return sizes.total-sizes.checkpoints[i].total < bytes
	})
	if at == 0 {
		return 0
	}
	return sizes.checkpoints[at-1].index
}

// after returns about how many bytes of log follow index.
func (sizes *logSizes) after(index wire.Index) int64 {
	at := sort.Search(len(sizes.checkpoints), func(i int) bool {
		return sizes.checkpoints[i].index >= index
	})
	if at == len(sizes.checkpoints) {
		return 0
	}
	return sizes.total - sizes.checkpoints[at].total
}

// forget drops the checkpoints below index.
func (sizes *logSizes) forget(index wire.Index) {
	sizes.checkpoints = slices.DeleteFunc(sizes.checkpoints, func(k sizeCheckpoint) bool {
		return k.index < index
	})
}

// bytesPerGroup returns how many bytes of log one group may keep. On a node with at most fullLogs
// (16) groups, each gets the whole allowance, which is the argument full. More groups share 16 such
// allowances, so each of 64 groups gets a quarter of full. The result does not shrink below
// minBytes, and never exceeds full. The node's number of groups is estimated as this worker's times
// the number of workers.
func (w *worker) bytesPerGroup(full, minBytes int64) int64 {
	if groups := int64(len(w.groups) * len(w.e.workers)); groups > fullLogs {
		return max(full*fullLogs/groups, min(full, minBytes))
	}
	return full
}

// tailBytes returns the size in bytes of the tail, which is the newest part of the log and survives
// a compaction. It is Config.TailBytes, and shrinks on a node with many groups. But it does not
// shrink below a quarter (stateShare) of the state's size, s.bytes. A follower that falls behind
// the tail needs a snapshot, and that of a large state is costly to send.
func (w *worker) tailBytes(s *snapshots) int64 {
	return w.bytesPerGroup(w.e.cfg.TailBytes, max(minTailBytes, s.bytes/stateShare))
}

// beforeTail returns the last index before the tail.
func (w *worker) beforeTail(s *snapshots) wire.Index {
	index := s.log.before(w.tailBytes(s))
	// In a log that grows slowly, entries also leave the tail by their age. agedOut is the last
	// index that has done so.
	if s.age != nil {
		return max(index, s.age.agedOut)
	}
	return index
}

// maxFollowerBytes returns how many bytes of log are kept at most for a follower that needs them.
func (w *worker) maxFollowerBytes(s *snapshots) int64 {
	return max(s.bytes, tailsForFollowers*w.e.cfg.TailBytes)
}

// lagAllowance returns how many bytes of log are kept for a member or a reader that is away, and
// that would otherwise need the whole of a large state again. With a fixed allowance, the cost of a
// short absence would grow with the state. It is 0 for a state that is sent in a moment.
func (s *snapshots) lagAllowance() int64 {
	if s.bytes <= defaultSnapshotBytes {
		return 0
	}
	return s.bytes / stateShare
}

// compact drops the log up to the newest snapshot, except for these entries:
//
//   - The tail, so that a follower that lags a little needs no snapshot. It is shorter if the log
//     grows slowly (dueByAge).
//   - Those that a responsive follower lacks, or will need after its snapshot has arrived.
//   - Those that any other follower lacks, if they are few compared with the state.
//   - Those after g.durableApplied. A machine with its own files restarts from that index, and
//     would otherwise have to be restored from a snapshot at each start.
//   - Those that Config.NeededAfter names, up to a bound (limitForReader).
//
// If lowSpace is set, the disk is low on space: no tail stays, and no more than the size of the
// state is kept for followers.
func (w *worker) compact(g *group, core *raft.Core, lowSpace bool) {
	s := &g.snaps
	s.refresh(w.e, g) // a damaged snapshot may have been set aside
	if s.newest > g.handedOut {
		// The newest snapshot is ahead of all that the state machine has been given (handedOut). So
		// it came from a peer, and is not installed yet. If it proves damaged, the older snapshot
		// needs the log.
		return
	}

	// to is the last index to drop. It must be covered by the snapshot, known to the core as
	// applied, and durable in the state machine.
	to := min(s.newest, s.applied, wire.Index(g.durableApplied.Load()))
	if !lowSpace {
		to = min(to, w.beforeTail(s), w.limitForAbsent(g, core), w.limitForReader(g))
	}

	// Entries up to alwaysDrop are not kept for any follower. Above it, keep the entries that the
	// receiver of each snapshot transfer will need, which follow the transfer's minIndex. For
	// example, suppose that the log could be dropped up to 100, and alwaysDrop is 40. With a
	// minIndex of 70 it is dropped up to 70, and with one of 10 up to 40.
	alwaysDrop := s.log.before(w.followerAllowance(s, lowSpace))
	for _, send := range s.sends {
		to = min(to, max(send.minIndex, alwaysDrop))
	}
	// There is nothing to drop if the log already begins after that index.
	if first, _ := w.e.cfg.Log.Bounds(g.id); to < first {
		return
	}

	compacted := core.Compact(to, alwaysDrop)
	s.log.forget(compacted)
	// The core has kept the entries after compacted for a follower that lacks them. It keeps them
	// only while that follower responds, so try again later.
	if compacted < to {
		// compactIn is the number of ticks until the next try.
		s.compactIn = uint8(min(w.e.cfg.electionTicks(), math.MaxUint8))
	}
	// Have the worker process the core's output, which carries out the compaction.
	w.activate(g)
}

// followerAllowance returns the most bytes of log that a compaction keeps for followers. Unless the
// disk is low on space, that is the greatest of these:
//
//   - The size of the state. Beyond that, sending a snapshot is cheaper.
//   - tailsForFollowers times Config.TailBytes.
//   - This group's share of neededBytes, from the start of a snapshot transfer until its follower
//     has caught up. Otherwise the log of a small, busy state would be compacted past each snapshot
//     before it has arrived.
func (w *worker) followerAllowance(s *snapshots, lowSpace bool) int64 {
	switch {
	case lowSpace:
		return max(s.bytes, minTailBytes)
	case s.followerCatchingUp:
		return max(w.maxFollowerBytes(s), w.bytesPerGroup(neededBytes, minNeededBytes))
	}
	return w.maxFollowerBytes(s)
}

// limitForAbsent returns the last index that a leader may drop, if silent followers are to continue
// from the log. It gives up on one that lacks more than lagAllowance.
func (w *worker) limitForAbsent(g *group, core *raft.Core) wire.Index {
	s, limit := &g.snaps, wire.Index(wire.MaxNumber)
	allowance := s.lagAllowance()
	if allowance == 0 {
		return limit
	}
	first, _ := w.e.cfg.Log.Bounds(g.id)
	for _, f := range core.Status().Followers {
		// A follower that has not answered this leader is taken to be where the leader was at its
		// election. It may be a little behind that, so a tail is kept before its position too.
		position := cmp.Or(f.Match, f.Next-1)
		if lacks := s.log.after(position); position+1 >= first && lacks <= allowance {
			limit = min(limit, position, s.log.before(lacks+w.tailBytes(s)))
		}
	}
	return limit
}

// limitForReader returns the last index that may be dropped as far as the outside reader
// (Config.NeededAfter) is concerned. That is the reader's position, or a later index if the reader
// lags by more than its bound. Without a reader there is no limit.
func (w *worker) limitForReader(g *group) wire.Index {
	if w.e.cfg.NeededAfter != nil {
		if index, needed := w.e.cfg.NeededAfter(g.id); needed {
			allowance := max(w.bytesPerGroup(neededBytes, minNeededBytes), g.snaps.lagAllowance())
			return max(index, g.snaps.log.before(allowance))
		}
	}
	return wire.MaxNumber
}

// DropTail compacts the log of group id up to its newest snapshot, for a node that is low on disk
// space. It does not wait.
func (e *Engine) DropTail(id wire.GroupID) {
	if g := e.lookup(id); g != nil {
		g.w.inbox.enqueueTask(func(w *worker) {
			if !w.halted {
				w.withCore(g, func(core *raft.Core) { w.compact(g, core, true) })
			}
		})
	}
}
