// Package pipeline keeps asynchronous commands in the order of their calls while they travel to the
// leader of their group.
//
// Each such command travels on a goroutine of its own, so nothing else would keep that order. Both
// ends take part:
//
//   - At the origin, the commands of one group form a pipeline (Pipelines). They take turns to
//     enter the transport's queue, and none waits for an answer to another.
//   - At the leader, a Sequencer admits them in order. Most arrive in order, but not one whose
//     frame was sent again, that was redirected, or that is slow to validate.
//
// The command's context carries its Member from the host through the engine to the transport.
package pipeline

import (
	"context"
	"math/rand/v2"
	"sync"
)

// Place is the position of a command in its pipeline, as the leader is told it. The zero Place
// belongs to a command that is in no pipeline.
type Place struct {
	Run    uint64 // a random number that stands for the origin's process
	Number uint64 // rises with each command of that process
	// After is the Number of the command that must be admitted first, or 0 if there is none.
	After uint64
}

// Pipelines holds the pipelines of one node. A pipeline is a list of the commands of one group that
// have no outcome yet, oldest first. The zero value is ready for use.
//
// Invariant: in each list, the members that have passed their turn on come first. The next member
// has the turn, and the rest wait for it.
type Pipelines struct {
	mu         sync.Mutex // also guards the members
	run        uint64
	lastNumber uint64
	newest     map[uint64]*Member // by group
}

// Member is one command in a pipeline. Its methods do nothing if it is nil.
type Member struct {
	pipelines *Pipelines
	group     uint64
	number    uint64
	turn      chan struct{} // closed when the member gets its turn

	older, newer *Member
	state        memberState
	term         uint64 // see SendInTerm; 0 if it is not known
	asBulk       bool   // see TravelsAsBulk
}

type memberState uint8

const (
	waitsForTurn memberState = iota
	hasTurn
	passedTurn
	left
)

// Join adds a command at the end of the group's pipeline. The caller must call Leave once the
// command has its outcome.
func (p *Pipelines) Join(group uint64) *Member {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.newest == nil {
		p.newest = map[uint64]*Member{}
		p.run = rand.Uint64()
	}

	p.lastNumber++
	m := &Member{
		pipelines: p,
		group:     group,
		number:    p.lastNumber,
		turn:      make(chan struct{}),
		older:     p.newest[group],
	}
	p.newest[group] = m
	if m.older != nil {
		m.older.newer = m
	}
	if m.older == nil || m.older.state == passedTurn {
		m.giveTurn()
	}
	return m
}

// giveTurn lets m be sent. The caller holds the lock.
func (m *Member) giveTurn() {
	if m != nil {
		m.state = hasTurn
		close(m.turn)
	}
}

// AwaitTurn waits until all older commands have been sent or have left, or until ctx ends.
func (m *Member) AwaitTurn(ctx context.Context) {
	if m == nil {
		return
	}
	select {
	case <-m.turn:
	case <-ctx.Done():
	}
}

// PassTurn lets the next command be sent. It is called when m has entered a queue, or is held up.
// It does nothing unless m has the turn.
func (m *Member) PassTurn() {
	if m == nil {
		return
	}
	m.pipelines.mu.Lock()
	defer m.pipelines.mu.Unlock()
	if m.state == hasTurn {
		m.state = passedTurn
		m.newer.giveTurn()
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

// SendInTerm notes the term of the leader to which m is about to be sent.
//
// A command leaves its pipeline when the leader changes. Newer commands may have reached the new
// leader first, and it would refuse this one as overtaken.
func (m *Member) SendInTerm(term uint64) {
	if m == nil {
		return
	}
	m.pipelines.mu.Lock()
	leaderChanged := m.wasSentBefore(term)
	m.term = term
	m.pipelines.mu.Unlock()
	if leaderChanged {
		m.Leave()
	}
}

// wasSentBefore reports whether m went to the leader of an earlier term. The caller holds the lock.
func (m *Member) wasSentBefore(term uint64) bool { return m.term != 0 && m.term < term }

// Place returns the position with which m is to be sent now. It is zero after Leave.
func (m *Member) Place() Place {
	if m == nil {
		return Place{}
	}
	m.pipelines.mu.Lock()
	defer m.pipelines.mu.Unlock()
	if m.state == left {
		return Place{}
	}
	place := Place{Run: m.pipelines.run, Number: m.number}
	// A new leader would wait in vain for a command that went to the former one.
	if m.older != nil && !m.older.wasSentBefore(m.term) {
		place.After = m.older.number
	}
	return place
}

// Leave takes m out of its pipeline, so that no command waits for it. It may be called again.
func (m *Member) Leave() {
	if m == nil {
		return
	}
	p := m.pipelines
	p.mu.Lock()
	defer p.mu.Unlock()
	if m.state == left {
		return
	}
	if m.state == hasTurn {
		m.newer.giveTurn()
	}
	m.state = left

	if m.older != nil {
		m.older.newer = m.newer
	}
	switch {
	case m.newer != nil:
		m.newer.older = m.older
	case m.older != nil:
		p.newest[m.group] = m.older
	default:
		delete(p.newest, m.group)
	}
	m.older, m.newer = nil, nil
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
