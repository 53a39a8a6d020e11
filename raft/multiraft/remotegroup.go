package multiraft

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"sync"

	"flotilla/raft/wire"
)

// remoteGroups is what this node knows of the groups to which it sends commands without having a
// replica in service. It takes the place of a replica's view and reign. It is safe for concurrent
// use.
type remoteGroups struct {
	e  *Engine
	mu sync.Mutex // also guards the groups and their leaders
	// byID has the groups that have requests, or a leader that is worth remembering.
	byID map[wire.GroupID]*remoteGroup
	// deadlines end the questions to members, the oldest first.
	deadlines []deadline
}

// deadline is a context that the questions of one election timeout share. It counts in ticks, so
// that it works under a Stepper too.
type deadline struct {
	ctx    context.Context
	cancel context.CancelCauseFunc
	madeAt int64
}

var errMuteMember = errors.New("the member has not answered")

// questionContext returns a context that ends when a member has had enough time to answer.
func (s *remoteGroups) questionContext() context.Context {
	s.mu.Lock()
	defer s.mu.Unlock()
	now, last := s.e.ticks.Load(), len(s.deadlines)-1
	if last >= 0 && now-s.deadlines[last].madeAt < int64(s.e.cfg.electionTicks()) {
		return s.deadlines[last].ctx
	}
	ctx, cancel := context.WithCancelCause(s.e.ctx)
	s.deadlines = append(s.deadlines, deadline{ctx, cancel, now})
	return ctx
}

// endQuestions ends the deadlines that have passed. The caller holds the lock.
func (s *remoteGroups) endQuestions() {
	maxAge := int64(muteMemberElections * s.e.cfg.electionTicks())
	for len(s.deadlines) > 0 && s.e.ticks.Load()-s.deadlines[0].madeAt > maxAge {
		s.deadlines[0].cancel(errMuteMember)
		s.deadlines = s.deadlines[1:]
	}
}

// remoteGroup is one such group. It is the backlog of the commands that wait for its leader.
type remoteGroup struct {
	byteCount
	id       wire.GroupID
	requests int
	// leader is the one to send commands to, or nil if the members have to be asked.
	leader *remoteLeader
	// awaited has the leaders whose answers some attempt waits for.
	awaited []*remoteLeader
}

// remoteLeader is the leader of a remoteGroup in one term.
type remoteLeader struct {
	node wire.NodeID
	term wire.Term
	// ctx ends when attempts should no longer wait for this leader's answer, as a reign does.
	ctx    context.Context
	cancel context.CancelCauseFunc

	// minIndex is an index that was committed at the tick learnedAt. Each later command lies behind
	// it.
	minIndex  wire.Index
	learnedAt int64
	attempts  int // how many wait for its answer
	// silentTicks counts for how long they have waited without a sign that it still leads.
	silentTicks int
}

// use returns the record of group id. The caller must call leave.
func (s *remoteGroups) use(id wire.GroupID) *remoteGroup {
	s.mu.Lock()
	defer s.mu.Unlock()
	g := s.byID[id]
	if g == nil {
		g = &remoteGroup{id: id}
		s.byID[id] = g
	}
	g.requests++
	return g
}

func (s *remoteGroups) leave(g *remoteGroup) {
	s.mu.Lock()
	defer s.mu.Unlock()
	g.requests--
}

// leaderOf returns the leader of g, or nil if none is known.
func (s *remoteGroups) leaderOf(g *remoteGroup) *remoteLeader {
	s.mu.Lock()
	defer s.mu.Unlock()
	return g.leader
}

// learn notes what a member has said about the leader of g, and returns that leader.
//
// The latest word counts, whatever its term. If it is outdated, the leader refuses the command, and
// the member is asked again.
func (s *remoteGroups) learn(g *remoteGroup, node wire.NodeID, term wire.Term, minIndex wire.Index) *remoteLeader {
	s.mu.Lock()
	defer s.mu.Unlock()
	if l := g.leader; l == nil || l.node != node || l.term != term {
		g.leader = &remoteLeader{node: node, term: term}
	}
	g.leader.minIndex = max(g.leader.minIndex, minIndex)
	g.leader.learnedAt = s.e.ticks.Load()
	return g.leader
}

// doubt makes later commands ask the members, unless another leader than l is known by now.
func (s *remoteGroups) doubt(g *remoteGroup, l *remoteLeader) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if g.leader == l {
		g.leader = nil
	}
}

// beginAttempt notes that a command is about to be sent to l. It returns the command's minIndex,
// and a context that ends when the answer is no longer to be expected. The caller must call
// endAttempt.
func (s *remoteGroups) beginAttempt(g *remoteGroup, l *remoteLeader) (wire.Index, context.Context) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if l.ctx == nil {
		l.ctx, l.cancel = context.WithCancelCause(s.e.ctx)
		g.awaited = append(g.awaited, l)
	}
	l.attempts++
	return l.minIndex, l.ctx
}

// endAttempt notes the end of an attempt at l. applied is its result, or zero if it has failed.
func (s *remoteGroups) endAttempt(l *remoteLeader, applied Result) {
	s.mu.Lock()
	defer s.mu.Unlock()
	l.attempts--
	if applied.Index != 0 {
		l.minIndex = max(l.minIndex, applied.Index)
		l.learnedAt = s.e.ticks.Load()
		l.silentTicks = 0
	}
}

// tick forgets the leaders whose minIndex values have grown old, and watches those that do not
// answer.
func (s *remoteGroups) tick() {
	var probes []func()
	s.mu.Lock()
	s.endQuestions()
	for _, g := range s.inOrder() {
		maxAge := int64(rememberLeaderElections * s.e.cfg.electionTicks())
		if g.leader != nil && s.e.ticks.Load()-g.leader.learnedAt > maxAge {
			g.leader = nil
		}
		g.awaited = slices.DeleteFunc(g.awaited, func(l *remoteLeader) bool {
			if s.isOver(g, l) {
				return true
			}
			if l.silentTicks%s.e.cfg.electionTicks() == 0 {
				ctx := l.ctx
				probes = append(probes, func() { s.probe(ctx, g.id, l) })
			}
			return false
		})
		if g.requests == 0 && g.leader == nil && len(g.awaited) == 0 {
			delete(s.byID, g.id)
		}
	}
	s.mu.Unlock()
	for _, probe := range probes {
		probe()
	}
}

// inOrder returns the groups by their ids, so that a simulation repeats. The caller holds the lock.
func (s *remoteGroups) inOrder() []*remoteGroup {
	if len(s.byID) == 0 {
		return nil
	}
	return slices.SortedFunc(maps.Values(s.byID), func(a, b *remoteGroup) int { return cmp.Compare(a.id, b.id) })
}

// isOver counts a tick for the awaited leader l. It ends the waits for l if there are none, or if l
// has been silent for too long, and reports whether it has. The caller holds the lock.
func (s *remoteGroups) isOver(g *remoteGroup, l *remoteLeader) bool {
	l.silentTicks++
	isSilent := l.silentTicks > silentLeaderElections*s.e.cfg.electionTicks()
	if l.attempts > 0 && !isSilent {
		return false
	}
	if isSilent && g.leader == l {
		g.leader = nil
	}
	l.cancel(errLeaderGone)
	l.ctx, l.silentTicks = nil, 0
	return true
}

// probe asks l whether it still leads. A command may take long at a leader that does, while one
// that was replaced may never answer.
func (s *remoteGroups) probe(ctx context.Context, id wire.GroupID, l *remoteLeader) {
	s.e.forwardDetached(ctx, l.node, leadershipQuestion(id, l.node), func(err error) {
		s.mu.Lock()
		defer s.mu.Unlock()
		if err == nil {
			l.silentTicks = 0
		}
	})
}
