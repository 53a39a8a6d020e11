package flotilla

import (
	"cmp"
	"slices"

	"flotilla/raft/wire"
)

// leaderlessElections is the number of election timeouts after which a group without a leader
// counts as stuck rather than electing. It leaves time for several split votes.
const leaderlessElections = 10

// Health describes what is wrong with a node at present. The zero value means that nothing
// is wrong.
//
// Several fields mention a data directory that "went back in time" or was "reverted". That happens
// when an older copy of it is put back, for example from a snapshot of the disk. The node may then
// have forgotten votes and writes, so it takes no part in the cluster.
type Health struct {
	// Alive is nil while the node is alive. It holds an error if the node has failed, or if its
	// Raft loop or its log writer does not respond.
	Alive error
	// Disk holds an error while the disk hangs or is full. It is ErrReverted if the data directory
	// went back in time.
	Disk error
	// SlowDisk is set while the writes to the log are persistently slow. The node still serves, but
	// lets other nodes lead.
	SlowDisk bool
	// Filling is set while the disk has little free space relative to the size of the replicas on
	// it. Replicas are then moved away, if other nodes have more space.
	Filling bool
	// Rebuilding are the groups whose replica on this node is being rebuilt. Each has one voter too
	// few until that replica has caught up. Do not stop another node while there are any.
	Rebuilding []GroupID
	// Behind are the groups in which this node is a voter that lags (GroupStatus.Behind). A group
	// is listed if it has lagged since the node's start, or for ten election timeouts. Do not stop
	// another node while there are any.
	Behind []GroupID
	// Borrowing lists the groups whose replica on this node has lost its state and is fetching a
	// copy from a peer. A keyspace is also listed while the peer prepares the copy, while the
	// replica is rebuilt from it, and during the backoff after a transfer that broke halfway.
	Borrowing []GroupID
	// Leaderless are the groups whose replica on this node has known no leader for ten election
	// timeouts. While the node is Frozen, it also has those that are held (Group.Held).
	Leaderless []GroupID
	// Isolated is set while the node reaches the leader of no group at all, except of held ones.
	Isolated bool
	// Frozen is set while the node has known no leader of group 0 for five election timeouts. Other
	// groups keep working, but no administrative change can be made through this node, and no
	// replica is replaced.
	Frozen bool
	// Awaited are the nodes of the initial cluster that this node, at its first start, has not
	// reached yet.
	Awaited []NodeID
	// BelowFloor is set while the node serves no client, because an older version has left the
	// cluster at too low an upgrade level. The cluster raises that by itself, and this says what
	// it waits for.
	BelowFloor *FloorObstacle
	// Foreign are the members at whose address a node of another cluster answers.
	Foreign []NodeID
	// Reverted are the peers that run but take no part, because their data directory went back
	// in time.
	Reverted []NodeID
	// Refused are the peers that this node refuses, because it knows them by a data directory that
	// has replaced theirs. Refusing are the peers that refuse this node for that reason.
	Refused, Refusing []NodeID
	// Waiting are the nodes that run without the data directory that the cluster knows, and that
	// this node has not admitted, because a group may need that directory for its majority. Restart
	// them on it, or see Host.GiveUpDisks. A node that waits lists itself.
	Waiting []NodeID
	// Flapping are the peers that keep restarting or losing their connection. This node hands them
	// no leadership until they stay up.
	Flapping []NodeID
	// ReachedByOthers are the nodes that this node is not connected to, although a peer is. They
	// are not replaced as dead. It is empty while the setting replace-after is off.
	ReachedByOthers []NodeID
	// The next three fields come from comparing hashes of the replicas' states (see Comparable).
	//
	// Diverged are the groups whose replica on this node has differed from a majority, and is being
	// rebuilt or has been. A group is listed until its old files are removed from the directory
	// "diverged" in Config.Dir.
	Diverged []GroupID
	// Spared lists the groups whose replica on this node differs from a majority and still serves,
	// because it cannot safely be discarded. The node's log says why, and
	// docs/reference/recovery.md says what to do.
	Spared []GroupID
	// Disputed are the groups with a replica on this node whose replicas differ, and in which no
	// majority agrees on one state.
	Disputed []GroupID
}

// Health returns the node's present condition. A node that has become ready can become unhealthy
// again. Health waits for neither disk nor peers.
func (h *Host) Health() Health {
	health := Health{Alive: cmp.Or(h.Err(), h.engine.Alive()), Disk: cmp.Or(h.starts.Err(), h.engine.DiskErr())}
	health.SlowDisk = h.engine.DiskSlow()
	health.Filling = h.steward.Filling()
	health.Foreign, health.Reverted = h.foreignAndReverted()
	health.Refused, health.Refusing = h.refusedAndRefusing()
	health.Waiting = h.waitingNodes()
	health.BelowFloor = h.floorObstacle()
	health.Diverged = h.checker.Diverged()
	health.Spared = h.checker.KeptInService()
	health.Disputed = h.checker.Disputed()
	health.Isolated = !h.catalogSync.ReachesLeader() || h.isUnacceptedAndCutOff()
	health.Frozen = h.catalogLeaderless()
	health.Flapping = h.steward.Flapping()
	health.ReachedByOthers = h.steward.ReachedByOthers()
	health.Borrowing = h.repairer.Fetching()
	if h.bootstrapping.Load() && !h.lostDisk.Load() {
		health.Awaited = h.neverConnected()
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
	limit := leaderlessElections * h.cfg.electionTicks()
	view := h.catalog.View()
	if health.Frozen {
		health.Leaderless = h.heldGroups()
	}
	for _, s := range h.engine.Awake() {
		g, _ := view.FindGroup(s.ID)
		isOverdue := s.Err == nil && s.Leader == wire.NoNode && s.SteadyTicks > limit
		if g.Hosted(h.identity.NodeID) && isOverdue && !slices.Contains(health.Leaderless, g.ID) {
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
		// Ready is not closed, so the node has not caught up. It answers requests if it has begun
		// to serve anyway (hasServed), or has given up waiting for a leader (gaveUpOnLeader).
		return h.hasServed() || h.gaveUpOnLeader.Load()
	}
}

// Reverted returns ErrReverted if the data directory went back in time, as when an older copy of it
// was put back, and nil otherwise. Unlike Health it visits no group, so it is cheap enough to call
// for each request.
func (h *Host) Reverted() error { return h.starts.Err() }
