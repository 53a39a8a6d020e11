package multiraft

import (
	"slices"
	"sync"

	"flotilla/raft"
	"flotilla/raft/wire"
)

// sendSlots limits how many snapshots a node sends at the same time (Config.SnapshotSends). A
// transfer that finds no slot waits in a queue, and gets its slot when an earlier transfer ends. A
// node that joins needs a snapshot of every group, and a small one takes milliseconds, so a slot
// must not lie idle until some core asks again.
//
// Group 0 is served first. Voters and learners then take turns. So a voter does not wait for the
// learners of hundreds of groups that move, and voters whose transfers keep failing do not hold up
// the learners that are to replace them.
//
// Invariants:
//
//   - Each slot is free, resting, or held by one transfer. It is held from take or from the call
//     of grant, until release or rest.
//   - No slot is free while a request waits.
//   - A follower of a group has at most one request. It is in needs, and in one of the queues.
//
// It is safe for concurrent use.
type sendSlots struct {
	// grant hands a slot to a request that has waited. It is called under mu and must not block.
	grant func(*group, raft.SnapshotNeed)

	mu            sync.Mutex // guards what follows
	free, resting int
	// needs has the latest need of each request that waits.
	needs map[slotRequest]raft.SnapshotNeed
	// These are the queues, each with its oldest request first.
	metadata, voters, learners []slotRequest
	learnersTurn               bool
}

// slotRequest names a follower that waits for a slot.
type slotRequest struct {
	g  *group
	to wire.NodeID
}

func newSendSlots(slots int, grant func(*group, raft.SnapshotNeed)) *sendSlots {
	return &sendSlots{grant: grant, free: slots, needs: map[slotRequest]raft.SnapshotNeed{}}
}

// take takes a free slot and returns true. If there is none, it queues the request, and grant is
// called later. A follower that is queued already keeps its place.
func (s *sendSlots) take(g *group, need raft.SnapshotNeed, toLearner bool) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.free > 0 {
		s.free--
		return true
	}

	request := slotRequest{g: g, to: need.Node}
	_, queued := s.needs[request]
	s.needs[request] = need
	switch {
	case queued:
	case g.id == wire.MetadataGroup:
		s.metadata = append(s.metadata, request)
	case toLearner:
		s.learners = append(s.learners, request)
	default:
		s.voters = append(s.voters, request)
	}
	return false
}

// release gives a slot back, for the next request.
func (s *sendSlots) release() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.passOn()
}

// rest gives back the slot of a transfer that has failed. The slot stays unused until the next
// tick. Otherwise a peer that refuses all snapshots, as with a full disk, would be asked for
// hundreds of groups as fast as it can refuse.
func (s *sendSlots) rest() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.resting++
}

// tick puts the resting slots back into use.
func (s *sendSlots) tick() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for range s.resting {
		s.passOn()
	}
	s.resting = 0
}

// passOn grants a slot to the request whose turn it is, or else frees it. The caller holds s.mu.
func (s *sendSlots) passOn() {
	var queue *[]slotRequest
	switch {
	case len(s.metadata) > 0:
		queue = &s.metadata
	case len(s.learners) > 0 && (s.learnersTurn || len(s.voters) == 0):
		queue, s.learnersTurn = &s.learners, false
	case len(s.voters) > 0:
		queue, s.learnersTurn = &s.voters, true
	default:
		s.free++
		return
	}

	request := (*queue)[0]
	*queue = slices.Delete(*queue, 0, 1)
	need := s.needs[request]
	delete(s.needs, request)
	s.grant(request.g, need)
}
