// Package pipeline keeps asynchronous commands in the order of their calls while they travel to the
// leader of their group, also if they have to be sent again.
//
// Each such command travels on a goroutine of its own, so nothing else would keep that order. Both
// ends take part:
//
//   - At the origin, the commands of one group form a pipeline (Pipelines). They take turns to
//     enter a queue, and none waits for an answer to another while the leader stays.
//   - At the leader, a Sequencer admits them in order. Most arrive in order, but not one whose
//     frame was sent again, or that is slow to validate.
//
// The command's context carries its Member from the host through the engine to the transport.
package pipeline

import (
	"context"
	"math/rand/v2"
	"sync"

	"flotilla/internal/util/syncutil"
)

// Place is the position of a command in its pipeline, as the leader is told it. The zero Place
// belongs to a command that is in no pipeline.
type Place struct {
	Run    uint64 // a random number that stands for the origin's process
	Number uint64 // rises with each turn that a command of that process takes
	// After is the Number of the command that must be admitted first, or 0 if there is none.
	After uint64
}

// Leader is where a command is sent: to a node, in a term.
type Leader struct{ Node, Term uint64 }

// Pipelines holds the pipelines of one node. The zero value is ready for use.
type Pipelines struct {
	mu      sync.Mutex // also guards the pipelines and their members
	run     uint64
	counter uint64 // gives out the members' ranks and numbers
	byGroup map[uint64]*pipeline
}

// pipeline is a list of the commands of one group that have no outcome yet, oldest first. Each of
// them either waits for a turn, or is under way.
//
// Invariants:
//   - All members that are under way went to the same Leader, in the order of the list.
//   - So only the oldest waiting member may take a turn, and only when no newer one is under way.
//   - A member takes no turn once a newer one has left that was or may be applied.
type pipeline struct {
	newest       *Member
	firstWaiting *Member // the oldest member that waits, or nil
	lastUnderWay *Member // the newest member that is under way, or nil
	appliedRank  uint64  // the highest rank of a member that has left like that
}

// Member is one command in a pipeline. One goroutine at a time calls its methods. They do nothing
// if it is nil.
type Member struct {
	pipelines *Pipelines
	list      *pipeline
	group     uint64
	rank      uint64 // rises along the list
	applied   bool

	older, newer *Member
	state        memberState
	wake         chan struct{} // capacity 1; made when the member first has to wait
	number       uint64        // of its last turn
	leader       Leader        // of its last turn
	asBulk       bool          // see TravelsAsBulk
}

type memberState uint8

const (
	waiting memberState = iota
	hasTurn             // it is under way, and has not entered a queue yet
	passedTurn
	left
)

// Join adds a command at the end of the group's pipeline. The caller must call Leave once the
// command has its outcome.
func (p *Pipelines) Join(group uint64) *Member {
	m := &Member{pipelines: p, group: group}
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.byGroup == nil {
		p.byGroup = map[uint64]*pipeline{}
		p.run = rand.Uint64()
	}
	m.list = p.byGroup[group]
	if m.list == nil {
		m.list = &pipeline{}
		p.byGroup[group] = m.list
	}

	p.counter++
	m.rank = p.counter
	m.older = m.list.newest
	m.list.newest = m
	if m.older != nil {
		m.older.newer = m
	}
	if m.list.firstWaiting == nil {
		m.list.firstWaiting = m
	}
	return m
}

// isNext reports whether m may take a turn, if it goes where the older members went. The caller
// holds the lock, as for all unexported methods.
func (m *Member) isNext() bool {
	l := m.list
	return l.firstWaiting == m && l.lastUnderWay == m.older && (m.older == nil || m.older.state == passedTurn)
}

func (m *Member) isUnderWay() bool { return m.state == hasTurn || m.state == passedTurn }

// wakeNext has the member whose turn may have come look again.
func (l *pipeline) wakeNext() {
	if next := l.firstWaiting; next != nil && next.wake != nil && next.isNext() {
		syncutil.Notify(next.wake)
	}
}

// setState changes the state of m, and keeps the pipeline's pointers true.
func (m *Member) setState(to memberState) {
	l := m.list
	m.state = to
	if to == waiting && (l.firstWaiting == nil || m.rank < l.firstWaiting.rank) {
		l.firstWaiting = m
	}
	if to == hasTurn {
		l.lastUnderWay = m
	}
	for l.firstWaiting != nil && l.firstWaiting.state != waiting {
		l.firstWaiting = l.firstWaiting.newer
	}
	for l.lastUnderWay != nil && !l.lastUnderWay.isUnderWay() {
		l.lastUnderWay = l.lastUnderWay.older
	}
}

// prepareToWait makes sure that the next call of wakeNext for m ends its next Await.
func (m *Member) prepareToWait() {
	if m.wake == nil {
		m.wake = make(chan struct{}, 1)
	}
}

// TakeTurn reports whether m may be sent to that leader now. If so, the caller queues it, and then
// calls PassTurn. If not, it calls Await, and asks again. Any earlier try of m must have had no
// effect. The error is ErrOvertaken, after which m must not be sent.
func (m *Member) TakeTurn(to Leader) (bool, error) {
	if m == nil {
		return true, nil
	}
	p := m.pipelines
	p.mu.Lock()
	defer p.mu.Unlock()
	if m.state == left {
		return true, nil
	}
	if m.isUnderWay() {
		m.setState(waiting)
		if m.list.firstWaiting != m {
			m.list.wakeNext()
		}
	}

	switch {
	case m.rank < m.list.appliedRank:
		return false, ErrOvertaken
	case !m.isNext() || (m.older != nil && m.older.leader != to):
		m.prepareToWait()
		return false, nil
	}
	p.counter++
	m.number, m.leader = p.counter, to
	m.setState(hasTurn)
	return true, nil
}

// KeepsTurn reports whether m may be sent again without a new turn, because it goes to the same
// leader as before. Newer commands may be waiting for it at that leader's Sequencer, which also
// refuses it if it comes too late. So this is only for a command that is sent with its Place.
func (m *Member) KeepsTurn(to Leader) bool {
	if m == nil {
		return true
	}
	m.pipelines.mu.Lock()
	defer m.pipelines.mu.Unlock()
	first := m.list.firstWaiting
	return m.isUnderWay() && m.leader == to && (first == nil || first.rank > m.rank)
}

// Await follows a TakeTurn that has returned false. It waits until asking again is worthwhile, or
// until ctx ends.
func (m *Member) Await(ctx context.Context) {
	select {
	case <-m.wake:
	case <-ctx.Done():
	}
}

// AwaitTurn waits until all older commands have been sent or have left, or until ctx ends. It is
// for a caller with work that must happen in the order of the commands, before their first turns.
func (m *Member) AwaitTurn(ctx context.Context) {
	for m != nil && ctx.Err() == nil {
		m.pipelines.mu.Lock()
		done := m.state != waiting || m.isNext()
		m.prepareToWait()
		m.pipelines.mu.Unlock()
		if done {
			return
		}
		m.Await(ctx)
	}
}

// PassTurn lets the next command be sent. It is called when m has entered a queue, or has failed
// to. It does nothing unless m has the turn.
func (m *Member) PassTurn() {
	if m == nil {
		return
	}
	m.pipelines.mu.Lock()
	defer m.pipelines.mu.Unlock()
	if m.state == hasTurn {
		m.state = passedTurn
		m.list.wakeNext()
	}
}

// TravelsAsBulk decides whether m takes the transport's lane for large requests. A small command
// does so too while its predecessor is under way there. On a thin path it would otherwise arrive so
// much earlier that the Sequencer gives the predecessor up. For a nil Member the result is isLarge.
func (m *Member) TravelsAsBulk(isLarge bool) bool {
	if m == nil {
		return isLarge
	}
	m.pipelines.mu.Lock()
	defer m.pipelines.mu.Unlock()
	m.asBulk = isLarge || (m.older != nil && m.older.asBulk)
	return m.asBulk
}

// Place returns the position with which m is to be sent now. It is zero unless m is under way.
func (m *Member) Place() Place {
	if m == nil {
		return Place{}
	}
	m.pipelines.mu.Lock()
	defer m.pipelines.mu.Unlock()
	if !m.isUnderWay() {
		return Place{}
	}
	place := Place{Run: m.pipelines.run, Number: m.number}
	if m.older != nil && m.older.isUnderWay() {
		place.After = m.older.number
	}
	return place
}

// NoteApplied records that the command was or may be applied, so that no older one is sent again.
func (m *Member) NoteApplied() {
	if m != nil {
		m.applied = true
	}
}

// Leave takes m out of its pipeline, so that no command waits for it. It may be called again.
func (m *Member) Leave() {
	if m == nil {
		return
	}
	p, l := m.pipelines, m.list
	p.mu.Lock()
	defer p.mu.Unlock()
	if m.state == left {
		return
	}
	m.setState(left)
	if m.applied {
		l.appliedRank = max(l.appliedRank, m.rank)
	}

	if m.older != nil {
		m.older.newer = m.newer
	}
	if m.newer != nil {
		m.newer.older = m.older
	} else {
		l.newest = m.older
	}
	m.older, m.newer = nil, nil
	if l.newest == nil {
		delete(p.byGroup, m.group)
	}
	l.wakeNext()
}

type memberKey struct{}

// With returns a context for the call that proposes the command m.
func With(ctx context.Context, m *Member) context.Context {
	return context.WithValue(ctx, memberKey{}, m)
}

// From returns the command that ctx belongs to, or nil if it is in no pipeline.
func From(ctx context.Context) *Member {
	m, _ := ctx.Value(memberKey{}).(*Member)
	return m
}
