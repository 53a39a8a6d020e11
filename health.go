package flotilla

import (
	"cmp"
	"slices"

	"flotilla/raft/wire"
)

// leaderlessElections is the number of election timeouts after which a group without a leader
// counts as stuck rather than electing. It leaves time for several split votes.
const leaderlessElections = 10

// Health is what is wrong with a node at present. In the zero value nothing is.
type Health struct {
	// Alive is not nil if the node has failed, or if its loop or its log writer does not respond.
	Alive error
	// Disk is not nil while the disk hangs or is full, and is ErrReverted if it went back in time.
	Disk error
	// SlowDisk is set while one write to the log after another is slow. The node serves, and leaves
	// leading to others.
	SlowDisk bool
	// Filling is set while the disk has little free space for the size of the replicas on it. They
	// move away if other nodes have more.
	Filling bool
	// Rebuilding are the groups that are a vote short until their replica on this node has caught
	// up. Do not stop another node while there are any.
	Rebuilding []GroupID
	// Behind are the groups in which this node votes and is behind (GroupStatus.Behind). A group is
	// listed if that has been so since the node's start, or for ten election timeouts. Do not stop
	// another node while there are any.
	Behind []GroupID
	// Borrowing lists the keyspaces whose replica on this node has lost its state and is fetching
	// that of a peer. That includes the time in which the peer reads its state, the rebuilding
	// after the transfer, and the backoff after a transfer that broke halfway.
	Borrowing []GroupID
	// Leaderless are the groups whose replica on this node has known no leader for ten election
	// timeouts.
	Leaderless []GroupID
	// Isolated is set while the node reaches the leader of no group at all.
	Isolated bool
	// Frozen is set while the node has known no leader of group 0 for five election timeouts. Other
	// groups go on, but the cluster cannot be changed from here, and no replica is replaced.
	Frozen bool
	// Awaited are the nodes of the initial cluster that a first start still waits for.
	Awaited []NodeID
	// Foreign are the members at whose address a node of another cluster answers.
	Foreign []NodeID
	// Reverted are the peers that run but take no part, because their data directory went back
	// in time.
	Reverted []NodeID
	// Flapping are the peers that keep restarting or losing their connection. This node hands them
	// no leadership until they stay up.
	Flapping []NodeID
	// Diverged are the groups whose replica on this node has differed from a majority, and is or
	// was rebuilt (see Comparable). A group is listed until its files are removed from the
	// directory "diverged" in Config.Dir.
	Diverged []GroupID
	// Spared lists the groups whose replica on this node differs from a majority and still serves,
	// because it cannot safely be discarded. The log says why, and docs/reference/recovery.md what
	// to do.
	Spared []GroupID
	// Disputed are the groups with a replica on this node whose replicas differ, while no majority
	// of them agrees.
	Disputed []GroupID
}

// Health returns the node's present condition, which can worsen after Ready is closed. It waits for
// neither disk nor peers.
func (h *Host) Health() Health {
	health := Health{Alive: cmp.Or(h.Err(), h.engine.Alive()), Disk: cmp.Or(h.starts.Err(), h.engine.DiskErr())}
	health.SlowDisk = h.engine.DiskSlow()
	health.Filling = h.steward.Filling()
	health.Foreign, health.Reverted = h.foreignAndReverted()
	health.Diverged = h.checker.Diverged()
	health.Spared = h.checker.KeptInService()
	health.Disputed = h.checker.Disputed()
	health.Isolated = !h.catalogSync.ReachesLeader()
	health.Frozen = h.catalogLeaderless()
	health.Flapping = h.steward.Flapping()
	health.Borrowing = h.repairer.Fetching()
	if h.bootstrapping.Load() {
		health.Awaited = h.neverConnected()
	}

	if missing := h.missingVotes.Load(); missing != nil {
		health.Rebuilding = slices.Clone(*missing)
	}
	if behind := h.behind.Load(); behind != nil {
		health.Behind = slices.Clone(*behind)
	}

	// SteadyTicks is for how long a replica's leader, or the lack of one, has been unchanged.
	limit := leaderlessElections * h.cfg.electionTicks()
	view := h.catalog.View()
	for _, s := range h.engine.Awake() {
		g, _ := view.FindGroup(s.ID)
		if g.Hosted(h.identity.NodeID) && s.Err == nil && s.Leader == wire.NoNode && s.SteadyTicks > limit {
			health.Leaderless = append(health.Leaderless, g.ID)
		}
	}
	return health
}

// Provisional reports whether the node answers requests although it has not caught up with a leader
// of group 0 since its start. Its catalog may then lack changes of any age.
//
// A node that reaches no leader at all is provisional too. It is not Serving, but it answers the
// requests that need no leader, such as stale reads and a recovery. Provisional is cheap enough to
// call for each request.
func (h *Host) Provisional() bool {
	select {
	case <-h.engine.Ready():
		return false
	default:
		// The node has not caught up. It answers if it has begun to serve anyway, or has given up
		// waiting for a leader.
		return h.hasServed() || h.answersAlone.Load()
	}
}

// Reverted returns ErrReverted if the data directory went back in time, as when an older copy of it
// was put back, and nil otherwise. Unlike Health it visits no group, so it is cheap enough to call
// for each request.
func (h *Host) Reverted() error { return h.starts.Err() }
