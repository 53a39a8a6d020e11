package multiraft

import (
	"sync"

	"flotilla/raft/wire"
)

// earlyMail keeps the latest message of a group's first election that came before the replica here was made. Nodes make the
// replicas of a new group within milliseconds of each other, and the sender would repeat the message only at a tick. To Raft this is
// a delay in the network.
type earlyMail struct {
	mu   sync.Mutex
	kept map[wire.GroupID]earlyLetter
}

type earlyLetter struct {
	m    wire.Message
	tick int64
}

// keepEarly keeps m, whose group was not found, if it is a first request for a vote or a first append. If the group has been added
// meanwhile, it returns that instead.
func (e *Engine) keepEarly(m wire.Message) *group {
	if m.Term != 1 || m.Index != 0 || m.Type != wire.MsgPreVote && m.Type != wire.MsgVote && m.Type != wire.MsgAppend {
		return nil
	}
	if len(m.Entries) > 0 { // only the empty entry that begins the term is kept, because data would hold on to its frame
		if m.Entries[0].Kind != wire.EntryEmpty {
			return nil
		}
		m.Entries = []wire.Entry{{Term: 1, Index: 1, Kind: wire.EntryEmpty}}
	}
	e.early.mu.Lock()
	defer e.early.mu.Unlock()
	if g := e.lookup(m.Group); g != nil {
		return g
	}
	if e.early.kept == nil || len(e.early.kept) >= maxEarlyLetters {
		e.early.kept = map[wire.GroupID]earlyLetter{}
	}
	e.early.kept[m.Group] = earlyLetter{m, e.ticks.Load()}
	return nil
}

// deliverEarly hands a new replica its kept message, unless the sender has had the time to repeat it.
func (e *Engine) deliverEarly(g *group) {
	e.early.mu.Lock()
	l, found := e.early.kept[g.id]
	if delete(e.early.kept, g.id); len(e.early.kept) == 0 {
		e.early.kept = nil // an empty map keeps its memory
	}
	e.early.mu.Unlock()
	if found && e.ticks.Load()-l.tick <= eagerTicks && g.fault.Load() == nil {
		e.stats.dropped.Add(uint64(g.w.inbox.deliver([]letter{{g: g, m: l.m}})))
	}
}
