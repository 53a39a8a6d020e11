package host

import (
	"cmp"
	"slices"

	"flotilla/raft/wire"
)

// leaderlessElections is the number of election timeouts after which a group without a leader
// counts as stuck rather than electing. It leaves time for several split votes.
const leaderlessElections = 10

// Health describes what is wrong with a node at present.
type Health struct {
	Alive             error
	Disk              error
	SlowDisk          bool
	Filling           bool
	Rebuilding        []GroupID
	Behind            []GroupID
	Borrowing         []GroupID
	PeersBehind       []GroupID
	Leaderless        []GroupID
	Isolated          bool
	Frozen            bool
	Awaited           []NodeID
	BelowFloor        *FloorObstacle
	Foreign           []NodeID
	Reverted          []NodeID
	Refused, Refusing []NodeID
	Waiting           []NodeID
	Flapping          []NodeID
	ReachedByOthers   []NodeID
	Diverged          []GroupID
	Spared            []GroupID
	Disputed          []GroupID
}

// Health returns the node's present condition.
func (h *Host) Health() Health {
	health := Health{Alive: cmp.Or(h.Err(), h.engine.Alive()), Disk: cmp.Or(h.dir.Starts.Err(), h.engine.DiskErr())}
	health.SlowDisk = h.engine.DiskSlow()
	health.Filling = h.steward.Filling()
	health.Foreign, health.Reverted = h.foreignAndReverted()
	health.Refused, health.Refusing = h.refusedAndRefusing()
	health.Waiting = h.waitingNodes()
	health.BelowFloor = h.minLevelObstacle()
	health.Diverged = h.checker.Diverged()
	health.Spared = h.checker.KeptInService()
	health.Disputed = h.checker.Disputed()
	health.Isolated = !h.catalogSync.ReachesLeader() || h.isUnacceptedAndCutOff()
	health.Frozen = h.catalogLeaderless()
	health.Flapping = h.steward.Flapping()
	health.ReachedByOthers = h.steward.ReachedByOthers()
	health.Borrowing = h.repairer.Fetching()
	health.PeersBehind = h.repairer.PeersBehind()
	if h.founding.isWaiting.Load() && !h.founding.lostDisk.Load() {
		health.Awaited = h.dir.NeverConnected()
	}

	if missing := h.missingVotes.Load(); missing != nil {
		health.Rebuilding = slices.Clone(*missing)
	}
	if behind := h.behind.Load(); behind != nil {
		health.Behind = slices.Clone(*behind)
	}

	// Find the replicas that should be here (Hosted) and are in service, but have been without a
	// leader for too long. SteadyTicks counts the ticks since a replica's leader last changed. A
	// replica that sleeps has a leader, so only those that are awake are visited.
	limit := leaderlessElections * h.cfg.ElectionTicks()
	view := h.View()
	if health.Frozen {
		health.Leaderless = h.heldGroups()
	}
	for _, s := range h.engine.Awake() {
		g, _ := view.FindGroup(s.ID)
		isOverdue := s.Err == nil && s.Leader == wire.NoNode && s.SteadyTicks > limit
		if g.Hosted(h.NodeID()) && isOverdue && !slices.Contains(health.Leaderless, g.ID) {
			health.Leaderless = append(health.Leaderless, g.ID)
		}
	}
	return health
}

// Provisional reports whether the node answers requests although it has not caught up with a leader
// of group 0 since its start.
func (h *Host) Provisional() bool {
	select {
	case <-h.engine.Ready():
		return false
	default:
		// Ready is not closed, so the node has not caught up. It answers requests if it has begun
		// to serve anyway (hasServed), or has given up waiting for a leader (gaveUpOnLeader).
		return h.hasServed() || h.gaveUpOnLeader.Load()
	}
}

// Reverted returns ErrReverted if the data directory went back in time, as when an older copy of it
// was put back, and nil otherwise.
func (h *Host) Reverted() error { return h.dir.Starts.Err() }
