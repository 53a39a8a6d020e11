package host

import (
	"maps"
	"slices"

	"flotilla/catalog"
	"flotilla/epoch"
	"flotilla/internal/host/replica/hashcheck"
	"flotilla/internal/host/replica/scrub"
	"flotilla/internal/util/latency"
	"flotilla/quictransport"
	"flotilla/raft/logstore"
	"flotilla/raft/multiraft"
	"flotilla/raft/wire"
	"flotilla/snapshotstream/courier"
)

// Status describes a cluster as this node sees it.
type Status struct {
	Cluster   string
	ClusterID string
	Node      NodeID
	Epoch     Epoch
	Observed  Epoch
	Serving   bool
	Nodes     []NodeStatus
	Groups    []GroupStatus
	Transfers []Transfer
}

// NodeStatus is one node of the cluster as this node sees it.
type NodeStatus = struct {
	ID      NodeID
	Address string
	HTTP    string
	Version string
	State   string
	Zone    string
}

// Status returns the state of the cluster as far as this node knows it.
func (h *Host) Status() Status { return h.statusIn(h.View()) }

// StatusOf is Status with only the given groups, which must be sorted. It is exported for
// flotilla's own packages.
func (h *Host) StatusOf(groups []GroupID) Status { return h.statusIn(h.View().Only(groups)) }

// statusIn returns the status with the groups that view has.
func (h *Host) statusIn(view *catalog.View) Status {
	epochs := h.epochFence.Stamp()
	s := Status{
		Cluster:   h.dir.Identity.ClusterName,
		ClusterID: h.dir.Identity.ClusterID.String(),
		Node:      h.NodeID(),
		Epoch:     epochs.Applied,
		Observed:  epochs.Observed,
		Serving:   h.Serving(),
		Transfers: h.Transfers(),
	}
	up := h.Reached()
	for _, n := range view.Topology.Nodes {
		state := n.State.String()
		if n.State == catalog.NodeActive {
			state = "down"
			if slices.Contains(up, n.ID) {
				state = "up"
			}
		}
		s.Nodes = append(s.Nodes, NodeStatus{
			ID:      n.ID,
			Address: n.Addr,
			HTTP:    n.HTTP,
			Version: n.Version,
			State:   state,
			Zone:    n.Zone,
		})
	}

	s.Groups = make([]GroupStatus, 0, len(view.Groups))
	for g := range view.Live() {
		local, here := h.engine.GroupStatus(g.ID)
		// A former member's replica stays while the group has no leader, and has outdated members.
		if !here || view.HasLeft(g.ID, &local.Members) {
			local = GroupStatus{
				ID:       g.ID,
				Voters:   g.Members.Voters,
				Learners: g.Members.Learners,
				Members:  g.Members,
			}
		}
		s.Groups = append(s.Groups, local)
	}
	return s
}

// Reached returns this node and the peers that it is connected to, sorted.
func (h *Host) Reached() []NodeID {
	ids := slices.AppendSeq([]NodeID{h.NodeID()}, maps.Keys(h.connected()))
	slices.Sort(ids)
	return ids
}

// Replicas returns the status of each replica on this node.
func (h *Host) Replicas() []GroupStatus { return h.engine.Status() }

// Replica returns the status of this node's replica of a group, and reports whether there is one.
func (h *Host) Replica(id GroupID) (GroupStatus, bool) { return h.engine.GroupStatus(id) }

// Follow returns a feed that reports each replica on this node that is created or removed, or whose
// leader or term changes.
func (h *Host) Follow() *multiraft.Feed { return h.engine.Follow() }

// AwakeReplicas is like Replicas, but leaves out the replicas that sleep because their group is
// idle.
func (h *Host) AwakeReplicas() []GroupStatus { return h.engine.Awake() }

// Totals returns counts of this node's replicas.
func (h *Host) Totals() multiraft.Totals { return h.engine.Totals() }

// View returns the catalog as this node has applied it: the nodes, the planned and the actual
// members of each group, and the routing.
func (h *Host) View() *catalog.View { return h.dir.Catalog.View() }

// Routing returns the table that assigns each shard of keys to a group.
func (h *Host) Routing() *catalog.Routing { return &h.View().Routing }

// Stats are a node's counters since its start.
type Stats struct {
	Epoch       epoch.Stamp
	Proposals   struct{ Applied, NotApplied, Unknown uint64 }
	Engine      multiraft.Stats
	Transport   quictransport.Stats
	Log         logstore.Stats
	Scrub       scrub.Stats
	Checks      hashcheck.Stats
	Snapshots   courier.Stats
	CommitTimes latency.Counts
}

// Stats returns the counters.
func (h *Host) Stats() Stats {
	s := Stats{
		Epoch:       h.epochFence.Stamp(),
		Engine:      h.engine.Stats(),
		Transport:   h.transport.Stats(),
		Log:         h.dir.Log.Stats(),
		Scrub:       h.scrub.Stats(),
		Checks:      h.checker.Stats(),
		Snapshots:   h.courier.Stats(),
		CommitTimes: h.commitTimes.Counts(),
	}
	s.Proposals.Applied = h.proposalsApplied.Load()
	s.Proposals.NotApplied = h.proposalsNotApplied.Load()
	s.Proposals.Unknown = h.proposalsUnknown.Load()
	return s
}

// connected returns the peers that are connected, each with its generation, which identifies its
// data directory.
func (h *Host) connected() map[NodeID]wire.Generation {
	up := map[NodeID]wire.Generation{}
	for _, p := range h.transport.Peers() {
		if p.Connected {
			up[p.ID] = p.Generation
		}
	}
	return up
}

func (h *Host) isConnected(id NodeID) bool {
	_, up := h.connected()[id]
	return up
}
