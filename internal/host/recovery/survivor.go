package recovery

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync"

	"flotilla/catalog"
	"flotilla/epoch"
	"flotilla/internal/admin/ops"
	"flotilla/internal/host/recovery/passedover"
	"flotilla/internal/host/replica/machinestate"
	"flotilla/internal/sys/crashpoint"
	"flotilla/raft"
	"flotilla/raft/multiraft"
	"flotilla/raft/wire"
)

// Log is the part of a node's log store that a Survivor reads.
type Log interface {
	State(wire.GroupID) (wire.GroupState, bool)
	Term(wire.GroupID, wire.Index) (wire.Term, error)
}

// Survivor does one node's share of a recovery from the permanent loss of other nodes. The lost
// nodes are also called gone. One node directs the recovery: it collects a Report from each
// survivor, plans the next step, and sends orders. These methods carry out the orders:
//   - ShutOut makes this node refuse the connections of the lost nodes.
//   - Lead has this node elected as the leader of group 0 by the survivors alone.
//   - LeadGroup does the same for a data group.
//   - remove has group 0 remove the lost nodes in the ordinary way, if it still has its quorum.
//   - giveUp and admit give up the directory of a node that stays a member (lostdisks.go).
//
// An order may be delayed in the network. It is "late" if the state for which it was planned has
// passed, and it is then ignored. The methods are safe for concurrent use.
//
// The code treats lists of nodes as sets: union returns a sorted union, and without the difference.
// crashpoint.Here marks a place at which tests crash the node.
type Survivor struct {
	Engine *multiraft.Engine
	Log    Log
	// Fence holds the node's epoch, which counts the leaderships of group 0.
	Fence *epoch.Holder
	View  func() *catalog.View
	// Top is the highest upgrade level that the node claims to support. 0 stands for the highest
	// one that this program supports.
	Top catalog.Level
	// Connected returns the peers that this node has a connection to.
	Connected func() []wire.NodeID
	// Starting reports whether the node has started so recently that it may not yet be connected to
	// all running peers. It also holds for a node that joins on a new disk, which the survivors
	// accept before it has heard of its admission.
	Starting func() bool
	// Gone lists the lost nodes, whose connections are refused (shut out), sorted. The caller sets
	// the initial list, and must not use the field afterwards.
	Gone []wire.NodeID
	// Store durably replaces the list of lost nodes, and makes the transport refuse them.
	Store func(gone []wire.NodeID) error
	// Propose commits a command of group 0 by the ordinary rules, and returns its result. Only the
	// methods remove and admit need it.
	Propose func(ctx context.Context, command []byte) ([]byte, error)
	// Waiting returns the admissions that this node has refused to nodes with a new data directory.
	// It may be nil.
	Waiting func() []catalog.AdmitNode
	// GivenUp and StoreGivenUp are like Gone and Store, for the directories of lost disks.
	GivenUp      []wire.Directory
	StoreGivenUp func([]wire.Directory) error
	// Machine returns the type of a replica's state machine. The simulator leaves it nil.
	Machine func(wire.GroupID) machinestate.MachineType
	// Keeper sets aside the replicas that a recovery passes over, and Kept is told of each new
	// folder. Only the simulator, which has no files, leaves them nil.
	Keeper *passedover.Keeper
	Kept   func(folder string, groups int)

	mu sync.Mutex // guards Gone and GivenUp
}

// Report is what a survivor knows of group 0. All lists are sorted.
type Report struct {
	Node     wire.NodeID
	Starting bool
	// Fault says why the survivor's replica of group 0 cannot take part. It is empty if the
	// replica can.
	Fault string
	// Leads says that the replica is the leader, and Members is its membership. LastTerm and Last
	// are the term and the index of the last entry in its log.
	Leads    bool
	Members  wire.Membership
	LastTerm wire.Term
	Last     wire.Index
	// The fields from Applied to Voters come from the survivor's catalog. Expected lists the nodes
	// that should be running, Announced those that have yet to join, and Removed those that were
	// removed. Voters lists the voters of group 0 as its leader has reported them.
	Applied                              wire.Index
	Epoch                                epoch.Epoch
	Level                                catalog.Level
	Recovery                             catalog.Recovery
	Expected, Announced, Removed, Voters []wire.NodeID `max:"nodes"`
	// Observed is the highest epoch that the survivor has heard of.
	Observed epoch.Epoch
	// Connected lists the peers that it has a connection to, and ShutOut the nodes that it refuses.
	Connected, ShutOut []wire.NodeID `max:"nodes"`
	// Unknown lists the groups that have a replica there, although its catalog does not know them.
	Unknown []wire.GroupID
	// Terms has the terms of the log's entries from the applied one on (termRuns).
	Terms []TermRun `record:",optional" max:"nodes"`

	// disks is fetched by a call of its own, and only if the operator has named a lost disk.
	disks diskReport
}

// Report describes the node as it is now.
func (s *Survivor) Report() Report {
	// Read the replicas before the catalog. In the other order, a group that is created in between
	// would have a replica and not be in v, and would wrongly be listed as Unknown.
	replicas := s.Engine.Status()
	v := s.View()
	meta, _ := v.FindGroup(wire.MetadataGroup)
	r := Report{
		Node:      v.Identity.NodeID,
		Starting:  s.Starting(),
		Applied:   v.Applied,
		Epoch:     v.Epoch,
		Level:     v.Level(),
		Recovery:  v.Recovery(),
		Voters:    meta.Members.Voters,
		Expected:  v.Members(),
		Removed:   removedNodes(v),
		Observed:  s.Fence.Observed(),
		Connected: union(s.Connected()),
		ShutOut:   s.shutOutNodes(),
	}
	status, _ := s.Engine.GroupStatus(wire.MetadataGroup)
	s.describeReplica(&r, wire.MetadataGroup, &status)
	for _, n := range v.Topology.Nodes {
		if n.State != catalog.NodeRemoved && !slices.Contains(r.Expected, n.ID) {
			r.Announced = append(r.Announced, n.ID)
		}
	}

	for i := range replicas {
		id := replicas[i].ID
		_, found := v.FindGroup(id)
		if _, importing := v.FindImport(id); !found && !importing {
			r.Unknown = append(r.Unknown, id)
		}
	}
	return r
}

// describeReplica sets the fields of r that are about the replica of a group.
func (s *Survivor) describeReplica(r *Report, group wire.GroupID, status *multiraft.GroupStatus) {
	log, _ := s.Log.State(group)
	r.Leads = status.Role == raft.Leader
	r.Members = status.Members
	r.Last = log.Last
	var err error
	r.LastTerm, err = s.Log.Term(group, log.Last)
	if errors.Is(err, wire.ErrCompacted) || errors.Is(err, wire.ErrUnavailable) {
		err = nil // The log has just changed. The next report will have its end.
	}
	err = cmp.Or(status.Err, s.Engine.DiskErr(), err)
	if err != nil {
		r.Fault = err.Error()
	}
	r.Terms = termRuns(s.Log, group, status.Applied, log.Last)
}

func removedNodes(v *catalog.View) (removed []wire.NodeID) {
	for _, n := range v.Topology.Nodes {
		if n.State == catalog.NodeRemoved {
			removed = append(removed, n.ID)
		}
	}
	return removed
}

func (s *Survivor) shutOutNodes() []wire.NodeID {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.Gone
}

// ShutOut has this node permanently refuse the nodes of o, unless o is late. It fails if one of
// them is connected, or is this node.
func (s *Survivor) ShutOut(o NodesOrder) error {
	v := s.View()
	if o.isLate(v) {
		return nil
	}
	gone, self := o.Nodes, v.Identity.NodeID
	if running := intersection(gone, union(s.Connected(), []wire.NodeID{self})); len(running) > 0 {
		return stillRunningError(running)
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	all := union(s.Gone, gone)
	if len(all) > wire.MaxMembers {
		return refusal("node %d can shut out %d nodes at most", self, wire.MaxMembers)
	}
	if err := s.Store(all); err != nil {
		return refusal("node %d cannot store which nodes are gone (%v): fix its disk, and repeat the command",
			self, err)
	}
	crashpoint.Here(crashpoint.RecoveryShutOut)
	s.Gone = all
	return nil
}

// Lead starts the election that o orders, in which this node becomes the leader of group 0. It does
// not wait for the result. It does nothing if the election is under way, the recovery is done, or o
// is late. It fails unless this node has shut out all the lost nodes.
func (s *Survivor) Lead(o Order) error {
	r := s.Report()
	if notShutOut := without(o.Command.Gone, r.ShutOut); len(notShutOut) > 0 {
		return refusal("node %d has not shut out %s: repeat the command", r.Node, ops.NodePhrase(notShutOut))
	}
	if r.isRecovered(o.Command.Gone, o.Survivors) {
		return nil
	}
	command, err := catalog.Encode(o.Command)
	if err != nil {
		return &wire.Error{Code: wire.CodeBadRequest, Cause: err}
	}
	defer crashpoint.Here(crashpoint.RecoveryOrdered)
	return s.Engine.RescueIf(wire.MetadataGroup, o.Survivors, command, o.For.isCurrent)
}

// remove takes the nodes of o out of a cluster whose group 0 has its quorum. It does nothing if o
// is late, or if one of the nodes is not yet shut out, by this node or by the catalog.
//
// Below the minimum serving level, the catalog may be unable to list nodes as shut out. remove then
// only marks them as removed, which lets the cluster rise.
func (s *Survivor) remove(ctx context.Context, o NodesOrder) error {
	v, gone := s.View(), o.Nodes
	if o.isLate(v) || !includesAll(union(s.shutOutNodes(), v.Recovery().Gone), gone) {
		return nil
	}

	changes := []catalog.Change{catalog.ShutOut{Gone: gone}}
	if !canListGone(v.Level()) {
		changes = nil
		for _, id := range gone {
			changes = append(changes, catalog.SetNodeState{ID: id, State: catalog.NodeRemoved})
		}
	}

	for _, c := range changes {
		command, err := catalog.Encode(c)
		if err != nil {
			return refusal("%v", err)
		}
		encoded, err := s.Propose(ctx, command)
		if err != nil {
			return err
		}
		if r, _ := catalog.ParseResult(encoded); r.Outcome != catalog.Done && r.Outcome != catalog.Unchanged {
			return refusal("group 0 does not remove %s: %s", ops.NodePhrase(gone), r.Outcome)
		}
	}
	return nil
}

// canListGone reports whether a catalog at the given upgrade level accepts the command
// catalog.ShutOut.
func canListGone(at catalog.Level) bool {
	needed, _ := catalog.LevelOf(catalog.ShutOut{})
	return at >= needed
}

// isRecovered reports whether all nodes in gone are removed, and the survivors are a majority of
// group 0, so that they can go on by the ordinary rules.
func (r *Report) isRecovered(gone, survivors []wire.NodeID) bool {
	return includesAll(r.Removed, gone) && isMajority(survivors, &r.Members)
}
