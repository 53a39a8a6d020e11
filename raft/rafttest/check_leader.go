package rafttest

import (
	"fmt"
	"slices"

	"flotilla/raft"
	"flotilla/raft/wire"
)

func isLeader(s State) bool { return s.Role == raft.Leader }

// electionSafety checks that a term has at most one leader, even across crashes (thesis figure
// 3.2). A replica that leads the same term before and after a restart counts as two leaders, since
// it may have lost entries that it had appended.
//
// Like every checker in this file, it is called for each Event of a simulated cluster, with the
// Model, which is what the events so far have shown of each replica. It returns an error if its
// invariant is broken.
type electionSafety map[wire.Term]incarnation

// incarnation is one run of a node, from a start to the next crash. start counts the node's starts.
type incarnation struct {
	node  wire.NodeID
	start int
}

// observe checks the new leader, if e shows one.
func (leaders electionSafety) observe(m *Model, e *Event) error {
	if !becameLeader(m, e) {
		return nil
	}
	now := incarnation{e.Node, m.Replica(e.Node).Starts}
	if old, ok := leaders[e.Term]; ok && old != now {
		return fmt.Errorf("term %d has leader %s (life %d) after leader %s (life %d)",
			e.Term, now.node, now.start, old.node, old.start)
	}
	leaders[e.Term] = now
	return nil
}

// electionQuorum checks that a new leader has the durable votes of a majority of the voters that it
// knows (in a joint configuration, a majority of each half). It maps each node and term to the
// candidate for which that node's vote is on disk.
type electionQuorum map[ballot]wire.NodeID

// observe records durable votes, and counts them if e shows a new leader.
func (votes electionQuorum) observe(m *Model, e *Event) error {
	if e.Kind == EventDurable && e.Update.SetHardState && e.Update.HardState.Vote != wire.NoNode {
		votes[ballot{e.Node, e.Update.HardState.Term}] = e.Update.HardState.Vote
	}
	if !becameLeader(m, e) {
		return nil
	}
	voters := slices.DeleteFunc(slices.Clone(e.Membership.AllVoters()), func(v wire.NodeID) bool {
		return votes[ballot{v, e.Term}] != e.Node
	})
	if !isQuorum(&e.Membership, voters) {
		return fmt.Errorf("%s leads term %d with %s of %s",
			e.Node, e.Term, Plural(len(voters), "durable vote"), FormatMembership(&e.Membership))
	}
	return nil
}

// leaderCompleteness checks that a leader holds every entry committed in earlier terms (thesis
// figure 3.2). It runs when a leader is elected, and again when an entry is committed while leaders
// of later terms exist. A slow candidate can win an old term, and may then lack entries that later
// leaders have committed.
func leaderCompleteness(m *Model, e *Event) error {
	if e.Kind != EventState {
		return nil
	}
	if becameLeader(m, e) {
		if err := checkHasCommitted(m, e.Node, 0, m.MaxCommit()); err != nil {
			return err
		}
	}

	r := m.Replica(e.Node)
	// If the event's replica has just committed entries, every leader of a later term must have
	// them. Was and Now are its state before and after the event.
	for _, n := range m.Nodes {
		other := m.Replicas[n]
		if other.Alive && isLeader(other.Now) && other.Now.Term > r.Now.Term && r.Now.Commit > r.Was.Commit {
			if err := checkHasCommitted(m, n, r.Was.Commit, r.Now.Commit); err != nil {
				return err
			}
		}
	}
	return nil
}

// checkHasCommitted checks that leader n's log has the entries in (after, upTo] that were committed
// in a term before its own. m.Committed and m.CommittedIn have each committed entry and the term in
// which it was committed, with entry i at [i-1].
func checkHasCommitted(m *Model, n wire.NodeID, after, upTo wire.Index) error {
	r := m.Replica(n)
	for i := upTo; i > after && i <= m.MaxCommit(); i-- {
		// r.View is the replica's log.
		if got, want := r.View.At(i), m.Committed[i-1]; got != want && m.CommittedIn[i-1] < r.Now.Term {
			return fmt.Errorf("%s leads term %d without the committed entry %d of term %d (has term %d, last %d)",
				n, r.Now.Term, i, want.Term, got.Term, r.View.Last())
		}
	}
	return nil
}

// onlyVotersCampaign checks that a node never asks for a vote while it knows that it is not
// a voter.
func onlyVotersCampaign(m *Model, e *Event) error {
	if e.Kind != EventSend || e.Message.Type != wire.MsgVote && e.Message.Type != wire.MsgPreVote {
		return nil
	}
	if r := m.Replica(e.Node); !r.Membership.IsVoter(e.Node) {
		return fmt.Errorf("%s asks for a vote in term %d and knows %s",
			e.Node, e.Message.Term, FormatMembership(&r.Membership))
	}
	return nil
}
