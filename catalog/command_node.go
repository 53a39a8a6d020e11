package catalog

import (
	"slices"

	"flotilla/raft/wire"
)

// This file has the commands of group 0 that change the nodes in the topology. A node is first
// listed, with only an id and an address. It becomes active when it registers its generation, which
// identifies its data directory. It may then be drained or be leaving, and is finally removed. A
// removed node stays in the topology, so that its id is never used again. The topology has a
// version, which rises with each change.
//
// Each apply method checks its command and then changes s, the catalog's next view. Its Result has
// an outcome and a Value. The comment of each command says what Value is on success. After a
// refusal, Value is the number that caused it.
//
// ListNode is the command that adds a node to the topology, so that the node may then register.
// Result.Value is the topology's version.
type ListNode struct {
	ID   wire.NodeID
	Addr string
}

// Append implements Change.
func (c ListNode) Append(dst []byte) []byte { return appendChange(dst, kindListNode, &c) }

func (c ListNode) apply(s *pendingView, _ wire.Term) Result {
	n, found := s.Topology.Find(c.ID)
	switch {
	case c.ID == wire.NoNode || !validText(c.Addr):
		return Result{RefusedInvalid, s.Topology.Version}
	case found && n.State == NodeRemoved:
		return Result{RefusedRemoved, uint64(c.ID)}
	case found: // a join that failed half way may be repeated
		return Result{Unchanged, s.Topology.Version}
	case len(s.Topology.Nodes) >= maxNodes:
		return Result{RefusedInvalid, maxNodes}
	}
	s.Topology.put(Node{ID: c.ID, Addr: c.Addr, State: NodeListed})
	return Result{Done, s.Topology.Version}
}

// RegisterNode is the command that records a listed node's data directory (Generation), addresses
// and program version. A node repeats it when an address or its version changes. The command is
// refused if another generation has registered before. It is also refused if Version does not pass
// ValidVersion, or is too old for the cluster (View.Bars). Result.Value is the registered
// generation.
type RegisterNode struct {
	ID         wire.NodeID
	Generation wire.Generation
	Addr, HTTP string
	Version    string
}

// Append implements Change.
func (c RegisterNode) Append(dst []byte) []byte { return appendChange(dst, kindRegisterNode, &c) }

func (c RegisterNode) apply(s *pendingView, _ wire.Term) Result {
	n, found := s.Topology.Find(c.ID)
	switch {
	case c.Generation == 0 || !validText(c.Addr) || len(c.HTTP) > maxText || !ValidVersion(c.Version):
		return Result{RefusedInvalid, uint64(c.Generation)}
	case s.Bars(c.Version):
		return Result{RefusedVersion, uint64(c.Generation)}
	case !found:
		return Result{RefusedUnknown, uint64(c.ID)}
	case n.State == NodeRemoved:
		return Result{RefusedRemoved, uint64(c.ID)}
	case n.Generation != 0 && n.Generation != c.Generation:
		return Result{RefusedGeneration, uint64(n.Generation)}
	}

	was := n
	n.Generation = c.Generation
	n.Addr = c.Addr
	n.HTTP = c.HTTP
	n.parseVersion(c.Version)
	if n.State == NodeListed { // any other state stays, so a restart does not end a drain
		n.State = NodeActive
	}
	if n == was {
		return Result{Unchanged, uint64(n.Generation)}
	}
	s.Topology.put(n)
	return Result{Done, uint64(n.Generation)}
}

// SetNodeState is the command that drains a node, ends its drain, or removes it permanently. If
// IfVersion is not 0, it is the version of the topology that the proposer saw, and the command is
// refused if the version has changed since. Result.Value is the topology's version.
type SetNodeState struct {
	ID        wire.NodeID
	State     NodeState
	IfVersion uint64
}

// Append implements Change.
func (c SetNodeState) Append(dst []byte) []byte { return appendChange(dst, kindSetNodeState, &c) }

func (c SetNodeState) apply(s *pendingView, _ wire.Term) Result {
	n, found := s.Topology.Find(c.ID)
	switch {
	case c.IfVersion != 0 && c.IfVersion != s.Topology.Version:
		return Result{RefusedVersion, s.Topology.Version}
	case !found:
		return Result{RefusedUnknown, uint64(c.ID)}
	case n.State == c.State:
		return Result{Unchanged, s.Topology.Version}
	case n.State == NodeRemoved:
		return Result{RefusedRemoved, uint64(c.ID)}
	case !c.State.Valid() || c.State == NodeListed || (n.State == NodeListed && c.State != NodeRemoved):
		// No node goes back to being listed, and a node that is only listed can only be removed.
		return Result{RefusedInvalid, uint64(n.State)}
	}

	n.State = c.State
	if n.State == NodeRemoved { // a removed node never comes back
		s.dropFromLeftLists(n.ID)
		s.cancelImports(n.ID)
	}
	s.Topology.put(n)
	return Result{Done, s.Topology.Version}
}

// AdmitNode is the command that registers the data directory of a joining node. Unlike with
// RegisterNode, the node need not be listed, and its earlier data directory can be replaced. Old
// must be the generation that is registered so far, or 0 if there is none. All replicas in the old
// directory count as lost. Result.Value is the registered generation, or the node's id with
// RefusedRemoved.
type AdmitNode struct {
	ID              wire.NodeID
	Generation, Old wire.Generation
	Addr, HTTP      string
	Version         string
}

// Append implements Change.
func (c AdmitNode) Append(dst []byte) []byte { return appendChange(dst, kindAdmitNode, &c) }

func (c AdmitNode) apply(s *pendingView, _ wire.Term) Result {
	n, found := s.Topology.Find(c.ID)
	switch {
	case c.ID == wire.NoNode ||
		c.Generation == 0 ||
		!validText(c.Addr) ||
		len(c.HTTP) > maxText ||
		!ValidVersion(c.Version):
		return Result{RefusedInvalid, uint64(c.Generation)}
	case s.Bars(c.Version):
		return Result{RefusedVersion, uint64(c.Generation)}
	case n.State == NodeRemoved:
		return Result{RefusedRemoved, uint64(c.ID)}
	case n.Generation != 0 && n.Generation == c.Generation:
		// This data directory has been admitted already.
		return Result{Unchanged, uint64(n.Generation)}
	case n.Generation != c.Old:
		return Result{RefusedGeneration, uint64(n.Generation)}
	case !found && len(s.Topology.Nodes) >= maxNodes:
		return Result{RefusedInvalid, maxNodes}
	}

	if !found || n.State == NodeListed {
		n.State = NodeActive
	}
	n.ID = c.ID
	n.Generation = c.Generation
	n.Addr = c.Addr
	n.HTTP = c.HTTP
	n.parseVersion(c.Version)
	s.Topology.put(n)
	// Everything on the node's previous disk is lost: the old replicas that it had yet to delete,
	// the imports that it was running, and its replicas in all groups. withLost records the last in
	// each group. dropFromLeftLists also makes s.Groups writable for the loop below.
	s.dropFromLeftLists(c.ID)
	s.cancelImports(c.ID)
	for i, g := range s.Groups {
		if g.Members.Contains(c.ID) {
			s.Groups[i] = g.withLost(c.ID)
		}
	}
	return Result{Done, uint64(n.Generation)}
}

// MoveNode is the command that changes a node's address. Result.Value is the topology's version.
type MoveNode struct {
	ID   wire.NodeID
	Addr string
}

// Append implements Change.
func (c MoveNode) Append(dst []byte) []byte { return appendChange(dst, kindMoveNode, &c) }

func (c MoveNode) apply(s *pendingView, _ wire.Term) Result {
	n, found := s.Topology.Find(c.ID)
	switch {
	case !validText(c.Addr):
		return Result{RefusedInvalid, s.Topology.Version}
	case !found:
		return Result{RefusedUnknown, uint64(c.ID)}
	case n.State == NodeRemoved:
		return Result{RefusedRemoved, uint64(c.ID)}
	case n.Addr == c.Addr:
		return Result{Unchanged, s.Topology.Version}
	}
	n.Addr = c.Addr // the node keeps its roles and its state
	s.Topology.put(n)
	return Result{Done, s.Topology.Version}
}

// dropFromLeftLists removes the node n from Group.Left of every group. That list has the former
// members which may still have their old replica. n has none, since its disk is gone.
//
// s.Groups may be shared with the published view, which others read, so ownGroups first copies it.
// The caller may then write to s.Groups too.
func (s *pendingView) dropFromLeftLists(n wire.NodeID) {
	s.ownGroups()
	for i, g := range s.Groups {
		if g.LeftAt(n) != 0 {
			s.Groups[i] = g.withReplicaDestroyed(n)
		}
	}
}

// put adds n to the topology or replaces it, and raises the topology's version. It works on a copy
// of t.Nodes, because that slice may be shared with the published view.
func (t *Topology) put(n Node) {
	t.Nodes = slices.Clone(t.Nodes)
	if i, found := t.search(n.ID); found {
		t.Nodes[i] = n
	} else {
		t.Nodes = slices.Insert(t.Nodes, i, n)
	}
	t.Version++
}
