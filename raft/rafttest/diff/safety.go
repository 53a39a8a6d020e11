package main

import (
	"bytes"
	"fmt"

	"flotilla/raft"
	"flotilla/raft/wire"
)

// safety checks Raft's invariants (thesis figure 3.2) for one cluster. This program runs two
// clusters side by side, one of our cores and one of etcd's raft, and each has its own safety. It
// is shown each replica after each step (observe), and every message that is sent (checkMessage).
//
// It remembers what it has seen, and reports anything that contradicts that: the leader of each
// term, each entry that any log has held, the committed entries, the vote of each node in each
// term, and the last state of each node (seen).
//
// A replica is passed as a state, which has its role, term and indexes, and a replicaLog. The
// replicaLog has the log in two forms: log includes the writes that are pending, and durable has
// only those on disk. In both, entry i is at [i-1]. Its field hard has the term and the vote that
// are on disk.
type safety struct {
	leaders         map[wire.Term]incarnationOf
	entries         map[entryID]entryFacts
	committed       []wire.Entry // entry i at [i-1]
	committedInTerm []wire.Term  // for each entry, the lowest term in which it was seen committed
	votes           map[ballot]wire.NodeID
	seen            [maxNodes + 1]state
}

type (
	// incarnationOf identifies one run of a node, from a start to the next restart.
	incarnationOf struct{ node, incarnation uint64 }
	entryID       struct {
		index wire.Index
		term  wire.Term
	}
	// ballot identifies the one vote that a node may give in a term.
	ballot struct {
		node wire.NodeID
		term wire.Term
	}
)

// entryFacts is what log matching requires to be equal in all entries with the same index and term:
// their content, and the term of the preceding entry.
type entryFacts struct {
	prevTerm wire.Term
	kind     wire.EntryKind
	data     []byte
}

func newSafety() *safety {
	return &safety{
		leaders: map[wire.Term]incarnationOf{},
		entries: map[entryID]entryFacts{},
		votes:   map[ballot]wire.NodeID{},
	}
}

// committedUpTo returns the committed entries up to index i.
func (f *safety) committedUpTo(i wire.Index) []wire.Entry { return f.committed[:i] }

// restarted checks that a restarted replica remembers its vote. It then resets f.seen for that
// replica, because the commit and applied indexes may fall in a restart.
func (f *safety) restarted(id wire.NodeID, hard wire.HardState, applied wire.Index) error {
	s := &f.seen[id]
	if v := f.votes[ballot{id, hard.Term}]; v != 0 && v != hard.Vote {
		return fmt.Errorf("vote durability: node %d gave %d its vote of term %d and restarts with a vote for %d",
			id, v, hard.Term, hard.Vote)
	}
	*s = state{term: hard.Term, applied: applied}
	return nil
}

// observe checks the state s and the log l of one replica after a step. incarnation counts the
// replica's restarts.
func (f *safety) observe(id wire.NodeID, incarnation int, s *state, l *replicaLog) error {
	was := &f.seen[id]
	defer func() { *was = *s }()
	switch {
	case s.term < was.term:
		return fmt.Errorf("term of node %d falls from %d to %d", id, was.term, s.term)
	case s.commit < was.commit:
		return fmt.Errorf("commit index of node %d falls from %d to %d", id, was.commit, s.commit)
	case int(s.commit) > len(l.log):
		return fmt.Errorf("node %d commits %d and its log ends at %d", id, s.commit, len(l.log))
	case s.applied > s.commit || (int(s.applied) > len(l.durable) && l.pendingResets == 0):
		// An applied entry must be committed and durable. It need not be durable while a snapshot
		// that has replaced the log is still being written (pendingResets).
		return fmt.Errorf("node %d applied %d, commit %d, durable %d", id, s.applied, s.commit, len(l.durable))
	case s.applied < was.applied:
		return fmt.Errorf("node %d applied %d after %d", id, s.applied, was.applied)
	}

	if err := f.checkLogMatching(id, l); err != nil {
		return err
	}
	if err := f.checkCommitted(id, s, l, was.commit); err != nil {
		return err
	}
	if s.role == raft.Leader && (was.role != raft.Leader || was.term != s.term) {
		return f.checkNewLeader(id, incarnation, s, l)
	}
	return nil
}

// checkLogMatching checks the log matching property: entries with the same index and term are
// equal, and follow entries of the same term. It looks only at the entries written since the last
// check. l.firstChanged is the lowest index among those, or 0 if there are none.
func (f *safety) checkLogMatching(id wire.NodeID, l *replicaLog) error {
	if l.firstChanged == 0 {
		return nil
	}
	for i := int(l.firstChanged) - 1; i < len(l.log); i++ {
		e := &l.log[i]
		now := entryFacts{prevTerm: termAt(l.log, e.Index-1), kind: e.Kind, data: e.Data}
		key := entryID{e.Index, e.Term}
		old, ok := f.entries[key]
		switch {
		case e.Index != wire.Index(i+1):
			return fmt.Errorf("log of node %d has entry %d in place %d", id, e.Index, i+1)
		case !ok:
			f.entries[key] = now
		case old.prevTerm != now.prevTerm || old.kind != now.kind || !bytes.Equal(old.data, now.data):
			return fmt.Errorf("log matching: entry %d of term %d differs on node %d, or follows another entry there",
				e.Index, e.Term, id)
		}
	}
	l.firstChanged = 0
	return nil
}

// checkCommitted checks state machine safety: the entries that a replica has committed after index
// from must equal those that any other replica has committed there.
func (f *safety) checkCommitted(id wire.NodeID, s *state, l *replicaLog, from wire.Index) error {
	for i := from + 1; i <= s.commit; i++ {
		e := l.log[i-1]
		if int(i) > len(f.committed) {
			f.committed = append(f.committed, e)
			f.committedInTerm = append(f.committedInTerm, s.term)
			continue
		}
		if !sameEntry(f.committed[i-1], e) {
			return fmt.Errorf("state machine safety: node %d commits entry %d of term %d, where term %d was committed",
				id, i, e.Term, f.committed[i-1].Term)
		}
		f.committedInTerm[i-1] = min(f.committedInTerm[i-1], s.term)
	}
	return nil
}

// checkNewLeader checks election safety and leader completeness for a new leader. A term has one
// leader, and a node that restarts must not lead the same term again. The leader must hold every
// entry that was committed in an earlier term. It need not hold entries that were committed in
// later terms, which can exist already if the votes for it were delayed.
func (f *safety) checkNewLeader(id wire.NodeID, incarnation int, s *state, l *replicaLog) error {
	now := incarnationOf{uint64(id), uint64(incarnation)}
	if old, ok := f.leaders[s.term]; ok && old != now {
		return fmt.Errorf("election safety: term %d has leaders %d and %d", s.term, old.node, id)
	}
	f.leaders[s.term] = now
	for i := range f.committed {
		if f.committedInTerm[i] < s.term && (i >= len(l.log) || !sameEntry(f.committed[i], l.log[i])) {
			return fmt.Errorf("leader completeness: node %d leads term %d without entry %d, committed in term %d",
				id, s.term, i+1, f.committedInTerm[i])
		}
	}
	return nil
}

// checkMessage checks that a vote or an acknowledgement of entries is sent only after it is durable
// in the sender's log l, and that a node votes only once in a term.
func (f *safety) checkMessage(m *message, l *replicaLog) error {
	switch {
	case m.typ == wire.MsgVote:
		return f.checkVote(m, l.hard, m.from)
	case m.typ == wire.MsgVoteReply && !m.reject:
		return f.checkVote(m, l.hard, m.to)
	case m.typ == wire.MsgAppendReply && !m.reject && m.index > 0:
		if int(m.index) > len(l.durable) || l.hard.Term < m.term {
			return fmt.Errorf("acknowledgement of what is not durable: %s, durable up to %d, term %d",
				m, len(l.durable), l.hard.Term)
		}
	}
	return nil
}

// checkVote checks the vote that m expresses: m's sender votes for the node whom. A vote request
// counts as the candidate's vote for itself. The vote must be durable in hard, unless a later term
// is. It must also be the sender's only vote in the term.
func (f *safety) checkVote(m *message, hard wire.HardState, whom wire.NodeID) error {
	if hard.Term < m.term || (hard.Term == m.term && hard.Vote != whom) {
		return fmt.Errorf("vote durability: %s, durable term %d and vote %d", m, hard.Term, hard.Vote)
	}
	b := ballot{m.from, m.term}
	if old := f.votes[b]; old != 0 && old != whom {
		return fmt.Errorf("one vote a term: %s, after a vote for %d", m, old)
	}
	f.votes[b] = whom
	return nil
}
