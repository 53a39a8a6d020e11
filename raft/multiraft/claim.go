package multiraft

import (
	"sync"
	"sync/atomic"

	"flotilla/internal/util/budget"
	"flotilla/internal/util/byteio"
	"flotilla/internal/util/syncutil"
	"flotilla/raft/wire"
)

// tag names one attempt to propose a command at another node. The node that forwards the command is
// its origin. The leader appends the command in the tag's term or never, and writes the id beside
// it. The origin can therefore read the outcome from its own log (failover.go).
//
// The zero tag belongs to a command whose origin does not look for it.
type tag struct {
	id   uint64
	term wire.Term
}

// claim is a forwarded command that its origin looks for among the commands that it applies. It is
// opened before the command leaves, so the replica cannot apply the command unnoticed.
//
// An origin without a replica only keeps the tag and the minIndex. A replica adopts the claim when
// it is asked, and looks for the command among its keptResults.
type claim struct {
	tag
	g *group // nil at an origin without a replica
	// minIndex is an index that was committed before the command left, if the id is remote.
	minIndex wire.Index
	// memory, if not nil, is the caller's reservation. It pays for a large copy of the result.
	memory *budget.Reservation
	// withdrawn says that the leader has committed its promise never to append the command from now
	// on. Only the request uses it.
	withdrawn bool
	// answered gets a signal once result is set, if the command's entry was offered
	// (earlyanswer.go). It is nil if the id is remote.
	answered chan struct{}

	// The applier writes the remaining fields, under the lock of claims.
	applied bool
	result  Result
	// skipped says that the replica has installed a snapshot, which may contain the command.
	skipped bool
}

// verdict is what the origin's log says about a claim.
type verdict uint8

const (
	undecided  verdict = iota // the command is not applied here, but may still be
	wasApplied                // the claim has the command's result
	neverApplied
	skipped   // a snapshot has jumped over the entries that would tell
	forgotten // the kept results do not tell
)

// claims holds the open claims of all groups of a node. It is safe for concurrent use.
//
// The ids count up from firstID. That is a random number of 62 bits, so other nodes and earlier
// processes of this node use other ids.
type claims struct {
	firstID uint64
	issued  atomic.Uint64 // how many ids are used

	mu   sync.Mutex
	open map[uint64]*claim
	kept keptResults

	// signals holds the empty channels of closed claims, so that a command allocates none.
	signals sync.Pool
}

// init prepares s, with a random number from which it takes the first id.
func (s *claims) init(random uint64) {
	s.firstID = 1 + random>>2
	s.kept.byGroup = map[*group]*resultList{}
	s.open = map[uint64]*claim{}
	s.signals.New = func() any { return make(chan struct{}, 1) }
}

// isOwn reports whether this process has issued id.
func (s *claims) isOwn(id uint64) bool { return id-s.firstID < s.issued.Load() }

func (s *claims) newID() uint64 { return s.firstID + s.issued.Add(1) - 1 }

// add opens a claim for a command that is about to be sent to the leader of g in term.
func (s *claims) add(g *group, term wire.Term, memory *budget.Reservation) *claim {
	id := s.newID()
	c := &claim{id: id, term: term, g: g, memory: memory, answered: s.signals.Get().(chan struct{})}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.open[id] = c
	return c
}

func (s *claims) remove(c *claim) {
	if isRemoteID(c.id) {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.open, c.id)
	select {
	case <-c.answered:
	default:
	}
	s.signals.Put(c.answered)
	c.answered = nil
}

// ownCommand says that the command at a position of an applyBatch has an id of this process, or a
// remote one.
type ownCommand struct {
	id       uint64
	position int
}

// deliver gives the open claims among the commands of an applied batch their results, and keeps
// those with remote ids. The applier calls it before it publishes the batch's term and index.
func (s *claims) deliver(g *group, batch *applyBatch, results [][]byte) {
	for _, own := range batch.own {
		command := &batch.commands[own.position]
		result := Result{Index: command.Index, Term: command.Term}
		if results != nil {
			result.Value = results[own.position]
		}

		s.mu.Lock()
		c := s.open[own.id]
		if isRemoteID(own.id) {
			s.kept.add(g, own.id, result)
		}
		s.mu.Unlock()
		// The claim is gone if the leader's reply has come first.
		if c == nil || c.g != g || c.term != command.Term {
			continue
		}

		result.Value = c.copyResult(result.Value)
		s.mu.Lock()
		c.applied = true
		c.result = result
		if uint64(command.Index) <= g.offered.Load() {
			syncutil.Notify(c.answered)
		}
		s.mu.Unlock()
	}
}

// expireResults drops the kept results that were applied before the given tick.
func (s *claims) expireResults(before int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.kept.expire(before)
}

// copyResult copies value, which may share memory with the machine's state or the log.
func (c *claim) copyResult(value []byte) []byte {
	if c.memory != nil && len(value) >= minCountedResultBytes {
		c.memory.Count(int64(len(value)))
	}
	return byteio.CloneLarge(value)
}

// skip tells the claims of g that a snapshot has replaced the state up to index. The applier calls
// it before it publishes the snapshot's term and index.
func (s *claims) skip(g *group, index wire.Index) {
	s.mu.Lock()
	defer s.mu.Unlock()
	g.resultsFrom = max(g.resultsFrom, index)
	for _, c := range s.open {
		if c.g == g {
			c.skipped = true
		}
	}
}

// judge returns what the local replica knows about c now.
//
// Terms never fall along a log. So once the replica has applied an entry of a later term than c's
// without seeing the id, the command is not in the log, and never will be.
func (s *claims) judge(c *claim) (verdict, Result) {
	// Read the term first. Everything that the replica has applied up to it shows in c by then.
	appliedTerm := wire.Term(c.g.apply.term.Load())
	s.mu.Lock()
	defer s.mu.Unlock()
	if isRemoteID(c.id) {
		if verdict, result := s.kept.find(c); verdict != undecided {
			return verdict, result
		}
	}
	switch {
	case c.applied:
		return wasApplied, c.result
	case c.skipped:
		return skipped, Result{}
	case appliedTerm > c.term:
		return neverApplied, Result{}
	}
	return undecided, Result{}
}
