package steward

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"flotilla/catalog"
	"flotilla/internal/util/phrase"
	"flotilla/raft/wire"
)

// An empty data directory does not prove that a node's old one is lost: a volume may not be
// mounted, or a path may be wrong. So a member admits a new directory in place of an old one only
// if every group keeps its majority without the old one
// (internal/host/DESIGN.md#empty-directories). Otherwise the node waits and keeps asking, for some
// groups only for a while (fragile.go). This file has that rule, and the list of the nodes that
// wait, from which the status and a recovery learn of them. The list is in memory, because group 0
// may have no quorum.

// waitingList has the last request of each node that this member has told to wait. Its zero value
// is ready for use, and it is safe for concurrent use.
type waitingList struct {
	mu    sync.Mutex
	nodes map[wire.NodeID]waitingRequest
}

type waitingRequest struct {
	admission catalog.AdmitNode
	refusedAt time.Time
	// heldSince is when only fragile groups were first found to need the old directory, or zero.
	heldSince time.Time
}

// Waiting returns, sorted by node, the admissions that this member has lately refused because the
// cluster may need the node's old data directory. Only an operator may have them proposed.
//
// If Old equals Generation, the node was admitted already, and group 0 has lost its quorum before
// the node could join it.
func (s *Steward) Waiting() (admissions []catalog.AdmitNode) {
	s.forgetOutdatedRequests()
	s.waiting.mu.Lock()
	defer s.waiting.mu.Unlock()
	for _, id := range slices.Sorted(maps.Keys(s.waiting.nodes)) {
		if r := s.waiting.nodes[id]; time.Since(r.refusedAt) <= waitingLife {
			admissions = append(admissions, r.admission)
		}
	}
	return admissions
}

// forgetOutdatedRequests drops the nodes that were admitted or removed, or are connected from their
// registered directory. One that has only stopped asking keeps the time that it has waited, because
// an autoscaling group may discard each machine that is not ready soon.
func (s *Steward) forgetOutdatedRequests() {
	s.waiting.mu.Lock()
	defer s.waiting.mu.Unlock()
	if len(s.waiting.nodes) == 0 {
		return
	}
	view, peers := s.cfg.Meta.View(), s.cfg.Peers()
	maps.DeleteFunc(s.waiting.nodes, func(id wire.NodeID, r waitingRequest) bool {
		n, _ := view.Topology.Find(id)
		_, connected := peers[id]
		settled := n.Generation != r.admission.Old || n.State == catalog.NodeRemoved
		return connected || settled
	})
}

// noteWaiting lists the node of c as waiting.
func (s *Steward) noteWaiting(c catalog.AdmitNode) {
	s.waiting.mu.Lock()
	defer s.waiting.mu.Unlock()
	if s.waiting.nodes == nil {
		s.waiting.nodes = map[wire.NodeID]waitingRequest{}
	}
	r := s.waiting.nodes[c.ID]
	// The time is that of the old directory, so a node that keeps getting new ones loses none.
	if r.admission.Old != c.Old {
		r.heldSince = time.Time{}
	}
	r.admission, r.refusedAt = c, time.Now()
	s.waiting.nodes[c.ID] = r
}

// tellToWait lists the node of c as waiting, and returns the refusal, after which it asks again.
func (s *Steward) tellToWait(c catalog.AdmitNode, why error) error {
	s.noteWaiting(c)
	return &wire.Error{
		Code: wire.CodeOverloaded,
		Detail: fmt.Sprintf("node %d waits, because the cluster may need its registered data directory: %v; "+
			"if that directory still exists, restart the node on it, which loses nothing; "+
			"if it is lost, `flotilla status` names the command that gives it up", c.ID, why),
	}
}

// isReturning reports whether c is about a member that has had a data directory before. A founder
// has one, which may have voted, even before it has registered it.
func isReturning(v *catalog.View, c catalog.AdmitNode) bool {
	n, _ := v.Topology.Find(c.ID)
	meta, _ := v.FindGroup(wire.MetadataGroup)
	hasHadOne := c.Old != 0 || meta.Members.Contains(c.ID)
	return hasHadOne && n.State != catalog.NodeRemoved
}

// checkMajorities returns an error if some group has no majority without the directory of node n.
//
// It counts by the catalog, and not by who answers: a node that is down still has its disk. A voter
// whose directory was given up is listed as lost, and votes again only once it has been rebuilt. A
// group that has no majority even with n is named too, because n may have its last copy.
func checkMajorities(v *catalog.View, n wire.NodeID) error {
	hasItsDisk := func(wire.NodeID) bool { return true }
	var needing []wire.GroupID
	for g := range v.Live() {
		if !isReplicaGone(g, n) && !v.DecidesWithout(g, n, hasItsDisk) {
			needing = append(needing, g.ID)
		}
	}
	if len(needing) == 0 {
		return nil
	}
	return noMajorityError(v, needing...)
}

func noMajorityError(v *catalog.View, groups ...wire.GroupID) error {
	return fmt.Errorf("without it there is no majority in %s", phrase.Groups(groups, v.NameOf).Short)
}

// confirmQuorum returns an error unless a majority of group 0 has answered since the call began.
//
// A leader that has just lost its majority still appends to its log. An admission would stay there,
// and the old directory would come back and help to commit its own replacement.
func (s *Steward) confirmQuorum(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, confirmTimeout)
	defer cancel()
	if s.cfg.Meta.CatchUp(ctx) != nil {
		return errNoQuorum
	}
	return nil
}

var errNoQuorum = errors.New("group 0 has no quorum, so start the nodes that are down")

// HandleJoinWithoutQuorum is HandleJoin at a member that has found no leader of group 0 since its
// start. It refuses every request, and lists a node that asks for another directory as waiting.
func (s *Steward) HandleJoinWithoutQuorum(from wire.NodeID, request []byte) error {
	parsed, _ := readRequest(request) // a request that cannot be read lists no node
	switch q := parsed.(type) {
	case *admitRequest:
		if c, valid := s.returningAdmission(from, q); valid {
			return s.tellToWait(c, errNoQuorum)
		}
	case *replaceRequest:
		asked := &admitRequest{Node: q.Node, Generation: q.Generation, Addr: q.Addr, Version: q.Version}
		if c, valid := s.returningAdmission(from, asked); valid {
			s.noteWaiting(c)
		}
	}
	return &wire.Error{Code: wire.CodeNoLeader, Detail: "this node does not serve yet: ask another one"}
}

// returningAdmission returns the admission that q asks for, if q is a valid request of a member.
func (s *Steward) returningAdmission(from wire.NodeID, q *admitRequest) (_ catalog.AdmitNode, valid bool) {
	view := s.cfg.Meta.View()
	c, err := Admission(view, q.Node, q.Generation, q.Addr, q.Version)
	return c, err == nil && s.checkJoiner(from, q) == nil && isReturning(view, c)
}
