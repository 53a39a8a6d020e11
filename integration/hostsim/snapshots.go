package hostsim

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	"flotilla/integration/hostsim/check"
	"flotilla/raft/multiraft"
	"flotilla/raft/wire"
	"flotilla/snapshotstream/snapshottest"
)

// Snapshots is the part of a plan about snapshots. A plan holds the settings and fault rates of one
// simulated run, and is drawn from the run's seed. If SnapshotBytes is 0, no snapshots are made and
// logs are never compacted.
//
// A rate, here and in calls of chance, is per thousand: 300 means 30 %. An interval of 0 means
// never. The helpers for random choices are in plan.go.
//
// Each simulated host has two disks, which fail separately: h.disk holds the Raft logs, and
// h.snapDisk the snapshot store.
type Snapshots struct {
	// SnapshotBytes, TailBytes and Sends are passed to each host's Raft engine, as the fields
	// SnapshotBytes, TailBytes and SnapshotSends of multiraft.Config.
	SnapshotBytes, TailBytes int64
	Sends                    int
	// Padding is the number of filler bytes in each machine's state. They make a snapshot so large
	// that it is sent in several chunks.
	Padding int
	// Durable makes the machines of data groups persist their own state after some batches.
	Durable bool
	// ChunkMax is the longest that sending a chunk takes, and WriteMax the longest that writing a
	// snapshot takes.
	ChunkMax, WriteMax time.Duration
	// Slow is the rate at which applying entries is delayed, as when a machine restores a large
	// state. SlowMax is the longest such delay.
	Slow    int
	SlowMax time.Duration
	// Flips is the rate of chunks that are damaged in transit. CrashBeforeInstall is the rate of
	// receivers that crash before they have installed a received snapshot.
	Flips, CrashBeforeInstall int
	// NoSpace is the rate at which making a snapshot fails for lack of disk space.
	NoSpace int
	// These are the mean times between events of three kinds:
	//   - PowerCutInterval: the power is cut during a write of the snapshot store.
	//   - CorruptionInterval: a crash damages a group's newest snapshot.
	//   - SnapshotInterval: a host is asked to make a snapshot.
	PowerCutInterval, CorruptionInterval, SnapshotInterval time.Duration
}

// drawSnapshots draws the plan's snapshots and their faults. It has its own random source, so that
// changing it does not change the rest of a seed's plan.
func (p *Plan) drawSnapshots() {
	r := rand.New(rand.NewPCG(p.Seed, 0xe7037ed1a0b428db))
	// One run in ten has no snapshots. A plan in which hosts lose their disks (LossInterval > 0)
	// always has them, for this reason: a node that joins gets the log of group 0 only from the
	// point of its join on. So once all bootstrap nodes have lost their disks, nobody has the
	// earlier entries, and only a snapshot can bring a lagging member up to date. A real cluster
	// always has snapshots of group 0.
	if chance(r, 100) && p.LossInterval == 0 {
		return
	}

	s := &p.Snapshots
	// SnapshotBytes is 512 B to 32 KiB, and TailBytes is between 1/32 of that and all of it.
	s.SnapshotBytes = 512 << r.IntN(7)
	s.TailBytes = max(s.SnapshotBytes>>r.IntN(6), 64)
	s.Sends, s.Padding = pick(r, 1, 2, 2, 8), pick(r, 0, 1500, 5000, 12000)
	s.Durable = chance(r, 250)
	s.ChunkMax = span(r, 100*time.Microsecond, 2*time.Second)
	s.WriteMax = span(r, time.Millisecond, time.Second)
	if p.FaultFree {
		return
	}
	if chance(r, 400) {
		s.Slow = pick(r, 5, 50, 300)
		s.SlowMax = span(r, 10*time.Millisecond, 5*time.Second)
	}
	if chance(r, 500) {
		s.Flips = pick(r, 5, 50, 500)
	}

	s.CrashBeforeInstall, s.NoSpace = pick(r, 0, 30, 300), pick(r, 0, 0, 50, 300)
	s.PowerCutInterval = intervalOrNever(r, 20*time.Second, 3*time.Minute)
	s.CorruptionInterval = intervalOrNever(r, 20*time.Second, 3*time.Minute)
	s.SnapshotInterval = intervalOrNever(r, 5*time.Second, 2*time.Minute)
}

// openSnapDisk opens a host's snapshot store. It returns false if the power was cut meanwhile.
func (s *Sim) openSnapDisk(h *host) bool {
	// In 5 % of the starts, cut the power within the first few changes to the disk. s.rate returns
	// 0 once the faults have ended and the cluster heals.
	if s.plan.PowerCutInterval > 0 && chance(s.rng, s.rate(50)) {
		h.snapDisk.CutAfter(s.rng.IntN(8))
	}
	if err := h.snapDisk.Open(func() bool { return h.disk.full }); err != nil {
		if !h.snapDisk.PowerIsCut() {
			s.failIf("snapshots", err)
		}
		return false
	}

	// Count the snapshots that had been received completely before a crash, and to which Open has
	// now given their final names.
	s.stats.RecoveredAtStart += h.snapDisk.Recovered()
	// Check that each new snapshot holds as many commands as are known to precede its index. In a
	// simulated disaster, a majority of the nodes is lost and the survivors go on without them. The
	// history of a lost node may then differ from theirs (forked), and is not checked.
	h.snapDisk.Written = func(g wire.GroupID, snap wire.Snapshot, state []byte) {
		sum := check.Sum(state)
		s.trace.words(uint64(h.id)<<32|uint64(g), uint64(snap.Index), sum)
		commands, _, err := parseState(state)
		if err == nil && !h.forked(g) {
			err = s.checks.snapshots.Made(h.id, g, &snap, sum, commands, s.checks.machines.CountTo(g, snap.Index))
		}
		s.failIf("snapshots", err)
	}
	return true
}

// configure fills in the snapshot settings of cfg, the configuration of the engine of h. p is the
// engine's simulated transport, which also carries the snapshots.
func (s *Sim) configure(h *host, cfg *multiraft.Config, p *port) {
	if s.plan.SnapshotBytes == 0 {
		return
	}
	cfg.Snapshots, cfg.Courier = h.snapDisk, (*courierPort)(p)
	cfg.SnapshotBytes = s.plan.SnapshotBytes
	cfg.TailBytes = s.plan.TailBytes
	cfg.SnapshotSends = s.plan.Sends
}

// crashSnapDisk simulates the effect of a crash on the snapshot store of h. After kill -9 all
// writes survive. After a power cut, writes that were not synced may be lost.
func (s *Sim) crashSnapDisk(h *host) {
	// survives decides which unsynced writes are kept: all, a random part (Torn), or none.
	survives := snapshottest.All
	switch {
	case h.snapDisk.PowerIsCut() || chance(s.rng, 300):
		survives = snapshottest.Torn(s.rng)
	case chance(s.rng, 300):
		survives = snapshottest.None
	}
	if h.corruptOnCrash {
		s.corruptSnapshot(h)
	}
	h.corruptOnCrash = false
	h.snapDisk.Crash(survives)
}

// corruptSnapshot damages the newest snapshot of a random group, provided that the replica can
// recover without its peers. For that, its log must continue from the previous snapshot or, in
// group 0, from the catalog.
func (s *Sim) corruptSnapshot(h *host) {
	if h.snapDisk.Store() == nil || h.snapDisk.PowerIsCut() {
		return
	}
	g := wire.GroupID(s.rng.IntN(int(s.plan.groups())))
	st, here := h.disk.State(g)
	indexes := h.snapDisk.Indexes(g)
	if !here || len(indexes) == 0 {
		return
	}

	if !h.survivesLossOfNewest(g, indexes, st.First, st.Last) {
		return
	}
	s.stats.CorruptOnDisk++
	s.traceAndHash("node %d: the snapshot of group %d at %d is corrupted", h.id, g, indexes[0])
	s.failIf("snapDisk", h.snapDisk.Corrupt(g, 1, s.rng.IntN))
}

// survivesLossOfNewest reports whether h's replica of g could start without its newest snapshot.
// snapshots has the indexes of its snapshots, the newest first. Its log reaches from first to last.
func (h *host) survivesLossOfNewest(g wire.GroupID, snapshots []wire.Index, first, last wire.Index) bool {
	// A stored state that is ahead of the log means that the replica is in the middle of installing
	// the snapshot. It needs the snapshot to finish.
	isCatalog := g == wire.MetadataGroup
	if h.persisted[g].at > last || (isCatalog && h.catalog.Applied > last) {
		return false
	}

	// fallback is the index of the state from which the replica would start instead.
	var fallback wire.Index
	if len(snapshots) > 1 {
		fallback = snapshots[1]
	}
	// The catalog is stored in a file of its own, so group 0 can also start from there.
	if isCatalog {
		fallback = max(fallback, h.catalog.Applied)
	}
	// The log must reach back to the entry after that state.
	return first <= fallback+1
}

// breakReplica damages all snapshots of a data group with a compacted log, so that its peers must
// rebuild the replica. It reports whether h has such a group.
func (s *Sim) breakReplica(h *host) bool {
	if !h.up || h.snapDisk.PowerIsCut() || s.plan.SnapshotBytes == 0 || s.plan.Durable {
		return false
	}
	for _, st := range h.disk.Groups() {
		// Skip group 0 and a group that is still being imported. Also skip a group whose log is
		// complete from index 1, since it needs no snapshot, and a group that has no snapshots.
		if st.Group == wire.MetadataGroup ||
			s.groupStates[st.Group] == groupImporting ||
			st.First == 1 ||
			len(h.snapDisk.Indexes(st.Group)) == 0 {
			continue
		}
		s.stats.Broken++
		s.traceAndHash("node %d: all snapshots of group %d are corrupted", h.id, st.Group)
		// The 9 is how many of the newest snapshots to damage. A store keeps only two, so any
		// larger number means all of them.
		s.failIf("snapDisk", h.snapDisk.Corrupt(st.Group, 9, s.rng.IntN))
		h.brokenGroup = st.Group
		s.crashAndRestart(h)
		return true
	}
	return false
}

// endIfPowerCut schedules the crash and the restart of h if its snapshot disk has lost its power.
// h.dying says that the crash is scheduled already.
func (s *Sim) endIfPowerCut(h *host) {
	if h.dying || !h.snapDisk.PowerIsCut() {
		return
	}
	h.dying = true
	s.later(h, func() {
		s.stats.PowerCuts++
		s.traceAndHash("node %d loses its power", h.id)
		s.crash(h)
		s.restart(h, s.plan.DownMax)
	})
}

// makeSnapshot asks h for a snapshot of a random group. It checks that the snapshot includes all
// entries that h had applied when it was asked.
func (s *Sim) makeSnapshot(h *host) {
	if !h.up || h.paused() {
		return
	}
	g := wire.GroupID(s.rng.IntN(int(s.plan.groups())))
	// A watcher reports how far the host's replica has applied its log. Without one, the group does
	// not run on this host.
	if h.watchers[g] == nil {
		return
	}

	applied := h.watchers[g].Applied()
	s.traceAndHash("node %d is asked for a snapshot of group %d", h.id, g)
	// expectAnswer makes the run fail unless the request is answered exactly once, or the process
	// dies.
	answered := s.expectAnswer(h, fmt.Sprintf("a snapshot of group %d", g))
	h.stepper.MakeSnapshot(g, func(made wire.Snapshot, err error) {
		answered()
		s.tracef("node %d answers with a snapshot of group %d at %d: %v", h.id, g, made.Index, err)
		if err == nil {
			s.stats.SnapshotsRequested++
			if made.Index < applied {
				s.failIf("snapshots", fmt.Errorf("node %d had applied group %d to %d and makes a snapshot at %d",
					h.id, g, applied, made.Index))
			}
		}
	})
	s.scheduleDueWork(h)
}

// snapshotEvent traces an event of the engine of h. If the event is about snapshots, it also counts
// it in the statistics.
func (s *Sim) snapshotEvent(h *host, e multiraft.Event) {
	switch e := e.(type) {
	case multiraft.SnapshotMade:
		s.stats.SnapshotsMade++
		s.traceAndHash("node %d has a snapshot of group %d at %d of term %d, %d bytes",
			h.id, e.Group, e.Snapshot.Index, e.Snapshot.Term, e.Bytes)
	case multiraft.SnapshotSending:
		s.stats.SnapshotsSent++
		s.traceAndHash("node %d sends a snapshot of group %d at %d to node %d", h.id, e.Group, e.Index, e.Peer)
	case multiraft.SnapshotSent:
		s.traceAndHash("node %d has sent a snapshot of group %d at %d to node %d: %v",
			h.id, e.Group, e.Index, e.Peer, e.Err)
	case multiraft.SnapshotInstalled:
		s.stats.Installed++
		if h.starting {
			// A crash had interrupted the install, and the host has finished it while starting.
			s.stats.Finished++
		}
		s.traceAndHash("node %d has installed a snapshot of group %d at %d, at its start %t",
			h.id, e.Group, e.Snapshot.Index, h.starting)
	case multiraft.SnapshotFailed:
		s.traceAndHash("node %d: snapshot of group %d: %v", h.id, e.Group, e.Err)
		if errors.Is(e.Err, wire.ErrNoSpace) {
			s.stats.DiskFull++
		}
	default:
		s.traceAndHash("node %d: %T %+v", h.id, e, e)
	}
}

// appliedTerm returns the term of the last entry that h has applied in group 0. While a snapshot is
// being installed, that entry is not in the log, so the term is taken from the snapshot.
func (s *Sim) appliedTerm(h *host) wire.Term {
	at := h.watchers[wire.MetadataGroup].Applied()
	if newest, _, ok := h.snapDisk.Newest(wire.MetadataGroup); ok && newest.Index == at {
		return newest.Term
	}
	term, _ := h.disk.Term(wire.MetadataGroup, at)
	return term
}

// checkLogSizes checks that no log exceeds maxLog, once the faults have ended and the cluster
// has healed.
func (s *Sim) checkLogSizes() {
	if s.plan.SnapshotBytes == 0 {
		return
	}
	for _, h := range s.remainingMembers() {
		for _, st := range h.engine().Status() {
			s.failIf("snapshots", s.checks.snapshots.Bounded(h.id, st.ID, s.logBytes(h, st.ID), s.maxLog(h, st.ID)))
		}
	}
}

// logBytes returns the total size of the entries in the log of group g on h.
func (s *Sim) logBytes(h *host, g wire.GroupID) (sum int64) {
	first, last := h.disk.Bounds(g)
	entries, err := h.disk.Entries(g, nil, first, last+1, 1<<30)
	s.failIf("disk", err)
	for i := range entries {
		sum += int64(entries[i].Size())
	}
	return sum
}

// maxLog returns the allowed size of a log in bytes. It is the sum of three parts:
//   - Twice the bytes that are logged between two snapshots. It is twice because a restart resets
//     the engine's count of those bytes. That interval starts at SnapshotBytes, and doubles until
//     it reaches the size of the state.
//   - What a compaction keeps at most for a lagging follower: the size of the state or four times
//     TailBytes, whichever is more.
//   - Some slack.
func (s *Sim) maxLog(h *host, g wire.GroupID) int64 {
	const slack = 16 << 10
	_, stateBytes, _ := h.snapDisk.Newest(g)
	interval := s.plan.SnapshotBytes
	for interval < stateBytes {
		interval *= 2
	}
	return 2*interval + max(stateBytes, 4*s.plan.TailBytes) + slack
}

// membershipApplied tells the checkers that the membership m has taken effect in group g.
func (s *Sim) membershipApplied(g wire.GroupID, m *wire.Membership) {
	s.checks.recreations.MembershipApplied(g, m)
	s.checks.snapshots.MembershipApplied(g, m)
}

// cutPower cuts the power of h during one of the next writes of its snapshot store.
func (s *Sim) cutPower(h *host) {
	if h.up {
		h.snapDisk.CutAfter(s.rng.IntN(30))
	}
}

// crashWithCorruption crashes and restarts h. If h was running, the crash also damages a snapshot.
func (s *Sim) crashWithCorruption(h *host) {
	h.corruptOnCrash = h.up
	s.crashAndRestart(h)
}
