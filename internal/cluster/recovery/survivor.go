package recovery

import (
	"cmp"
	"errors"
	"slices"
	"sync"

	"flotilla/catalog"
	"flotilla/epoch"
	"flotilla/internal/admin/ops"
	"flotilla/raft"
	"flotilla/raft/multiraft"
	"flotilla/raft/wire"
)

// Log is what a survivor reads of its log store.
type Log interface {
	State(wire.GroupID) (wire.GroupState, bool)
	Term(wire.GroupID, wire.Index) (wire.Term, error)
}

// Survivor is one node's part in a recovery. Its methods are safe for concurrent use.
type Survivor struct {
	Engine *multiraft.Engine
	Log    Log
	Fence  *epoch.Holder
	View   func() *catalog.View
	// Connected returns the peers that this node has a connection to.
	Connected func() []wire.NodeID
	// Starting reports whether the node has not had the time to meet all peers that run.
	Starting func() bool
	// Gone are the lost nodes, whose connections are refused (shut out), sorted. Only the Survivor uses the field once it is set.
	Gone []wire.NodeID
	// Store makes a longer list durable, and has the transport refuse those nodes.
	Store func(gone []wire.NodeID) error

	mu sync.Mutex // guards Gone
}

// Report is what a survivor knows of group 0. All lists are sorted.
type Report struct {
	Node     wire.NodeID
	Starting bool
	// Fault says why its replica cannot take part, or is empty.
	Fault string
	// Leads, Members, LastTerm and Last describe that replica.
	Leads    bool
	Members  wire.Membership
	LastTerm wire.Term
	Last     wire.Index
	// Applied, Epoch, Level, Recovery and the four lists are from its catalog. Expected are the nodes that should run, Announced those
	// that have yet to join, and Voters those of group 0 as its leader has reported them.
	Applied                              wire.Index
	Epoch                                epoch.Epoch
	Level                                catalog.Level
	Recovery                             catalog.Recovery
	Expected, Announced, Removed, Voters []wire.NodeID `max:"nodes"`
	// Observed is the highest epoch that it has heard of.
	Observed           epoch.Epoch
	Connected, ShutOut []wire.NodeID `max:"nodes"`
	// Unknown are the groups of its replicas that its catalog does not know.
	Unknown []wire.GroupID
}

// Report describes the node as it is now.
func (s *Survivor) Report() Report { return s.reportOn(wire.MetadataGroup) }

// reportOn is Report with the replica of any group in the place of that of group 0.
func (s *Survivor) reportOn(group wire.GroupID) Report {
	replicas := s.Engine.Status() // before the view, which then knows every replica that it has caused
	v := s.View()
	meta, _ := v.FindGroup(wire.MetadataGroup)
	status, _ := s.Engine.GroupStatus(group)
	log, _ := s.Log.State(group)
	r := Report{
		Node: v.Identity.NodeID, Starting: s.Starting(), Leads: status.Role == raft.Leader, Members: status.Members, Last: log.Last,
		Applied: v.Applied, Epoch: v.Epoch, Level: v.Level(), Recovery: v.Recovery(), Voters: meta.Members.Voters,
		Expected: v.Doubtful(func(catalog.Node) bool { return false }), // every node that has joined and is not removed
		Observed: s.Fence.Observed(), Connected: union(s.Connected()), ShutOut: s.shutOut(),
	}
	var err error
	r.LastTerm, err = s.Log.Term(group, log.Last)
	if errors.Is(err, wire.ErrCompacted) || errors.Is(err, wire.ErrUnavailable) {
		err = nil // the log has just moved, and the next report has its end
	}
	if err = cmp.Or(status.Err, s.Engine.DiskErr(), err); err != nil {
		r.Fault = err.Error()
	}
	for _, n := range v.Topology.Nodes {
		if n.State == catalog.NodeRemoved {
			r.Removed = append(r.Removed, n.ID)
		} else if !slices.Contains(r.Expected, n.ID) {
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

func (s *Survivor) shutOut() []wire.NodeID {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.Gone
}

// ShutOut has this node refuse some others forever. It fails if one of them is connected.
func (s *Survivor) ShutOut(gone []wire.NodeID) error {
	self := s.View().Identity.NodeID
	if running := common(gone, union(s.Connected(), []wire.NodeID{self})); len(running) > 0 {
		return stillRunning(running)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	all := union(s.Gone, gone)
	if len(all) > wire.MaxMembers {
		return refusal("node %d can shut out %d nodes at most", self, wire.MaxMembers)
	}
	if err := s.Store(all); err != nil {
		return refusal("node %d cannot store which nodes are gone (%v): mend its disk, and repeat the command", self, err)
	}
	s.Gone = all
	return nil
}

// Order instructs a survivor to become the leader of group 0. All Survivors have shut out the nodes that Command names.
type Order struct {
	Survivors []wire.NodeID
	Command   catalog.Recover
}

// Lead begins to carry out o, unless that is under way or done.
func (s *Survivor) Lead(o Order) error {
	r := s.Report()
	if open := without(o.Command.Gone, r.ShutOut); len(open) > 0 {
		return refusal("node %d has not shut out nodes %s: repeat the command", r.Node, ops.NodeList(open))
	}
	if r.isRecovered(o.Command.Gone, o.Survivors) {
		return nil
	}
	command, err := catalog.Encode(o.Command)
	if err != nil {
		return &wire.Error{Code: wire.CodeBadRequest, Cause: err}
	}
	return s.Engine.Rescue(wire.MetadataGroup, o.Survivors, command)
}

// isRecovered reports whether the lost nodes are removed, and the survivors can go on by the ordinary rules.
func (r *Report) isRecovered(gone, survivors []wire.NodeID) bool {
	return len(without(gone, r.Removed)) == 0 && isMajority(survivors, &r.Members)
}
