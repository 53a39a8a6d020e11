package multiraft

import (
	"slices"

	"flotilla/internal/commitnotice"
	"flotilla/raft"
	"flotilla/raft/wire"
)

// Where many groups each write now and then, a commit notice has a datagram to itself and wakes the follower's process. But as a rule
// nobody reads or watches at that follower. It then declines notices, and learns of commits with the next append or heartbeat.
//
// group.attention is the number of ticks for which a replica still wants notices, or the value declined. Only the worker sets declined,
// and only from 0. The goroutine that replaces declined orders a Rouse, which asks the leader for notices again. So a reader waits for
// a heartbeat only if that message is lost.
const (
	declined = -1
	// readerTicks is how long a replica wants notices after a read: a minute by default, not counting the time that it sleeps.
	readerTicks = 600
	// eventTicks is how long it wants them after an entry that the node itself acts on, such as a membership change.
	eventTicks = 5
	// fewAwake is the number of awake groups, with group 0, up to which no replica declines. There would be little to save.
	fewAwake = 4
)

// declineRule says when the replicas of an engine decline notices. Its fields are the constants of the same names, except in a Stepper.
type declineRule struct {
	readerTicks int32
	fewAwake    int64
}

// attend makes g want commit notices for at least the given number of ticks. Any goroutine may call it.
func (g *group) attend(ticks int32) {
	for was := g.attention.Load(); was < ticks; was = g.attention.Load() {
		if g.attention.CompareAndSwap(was, ticks) && was == declined {
			g.w.inbox.order(func(w *worker) {
				if g.core != nil && !g.core.Asleep() { // a replica that sleeps knows of all commits
					w.visit(g, (*raft.Core).Rouse)
				}
			})
		}
	}
}

// attendEvents asks for notices if any of the entries is not an ordinary command.
func (g *group) attendEvents(entries []wire.Entry) {
	if slices.ContainsFunc(entries, func(e wire.Entry) bool { return e.Kind != wire.EntryData || isClosing(&e) }) {
		g.attend(eventTicks)
	}
}

// learnCommit lets the result of a forwarded proposal stand in for a declined notice. So the node can show its clients their own
// writes, even if the leader dies before its next heartbeat. The order wakes no worker: the next reader does that.
func (e *Engine) learnCommit(id wire.GroupID, index wire.Index, term wire.Term) {
	if g := e.lookup(id); g != nil && g.attention.Load() == declined {
		learn := func(w *worker) { w.visit(g, func(core *raft.Core) { core.LearnCommit(index, term) }) }
		g.w.inbox.putQuietly(func(in *mail) { in.orders = append(in.orders, learn) })
	}
}

func (g *group) tickAttention() {
	if g.attention.Load() > 0 {
		g.attention.Add(-1)
	}
}

// wish returns what g's next acknowledgement asks of the leader.
func (g *group) wish() commitnotice.Wish {
	m, knows := g.machine.(commitnotice.Wisher)
	was, stats := g.attention.Load(), &g.e.stats
	if knows && was <= 0 && stats.groups.Load()-stats.asleep.Load() > g.e.decline.fewAwake && m.CommitNotices() == commitnotice.None &&
		g.attention.CompareAndSwap(was, declined) {
		return commitnotice.None
	}
	return commitnotice.Unanswered
}
