package rafttest

import (
	"fmt"
	"slices"

	"flotilla/raft"
	"flotilla/raft/wire"
)

// This file has the checkers for Raft's invariants about leaders. A checker is called for each
// Event of a simulated cluster, such as a change of a replica's state, a message that is sent, or a
// write that has become durable. It also gets the Model, which is what the events so far have shown
// of each replica. It returns an error if its invariant is broken. "Thesis" is Ongaro's
// dissertation on Raft.

// electionSafety checks that a term has at most one leader, even across crashes (thesis figure
// 3.2). It maps each term to its leader. A replica that leads the same term before and after a
// restart counts as two leaders, since it may have lost entries that it had appended.
type electionSafety map[wire.Term]incarnation

// incarnation is one run of a node, from a start to the next crash. start counts the node's starts.
type incarnation struct {
	node  wire.NodeID
	start int
}

// observe fails if e makes a node the leader of a term that has had another leader.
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

// electionQuorum checks that a new leader has the durable votes of a majority of the voters in its
// own membership. During a joint configuration, it needs a majority of both the old and the new
// voters. The winner of a rescue needs the votes of all survivors. The map is the set of the votes
// that have reached a disk.
type electionQuorum map[durableVote]bool

// durableVote is a ballot, which is a node and a term, and the candidate that has got it.
type durableVote struct {
	ballot
	candidate wire.NodeID
}

// observe records a vote that has become durable. If e makes a node the leader, it counts that
// node's votes.
func (votes electionQuorum) observe(m *Model, e *Event) error {
	if e.Kind == EventDurable && e.Update.SetHardState && e.Update.HardState.Vote != wire.NoNode {
		votes[durableVote{ballot{e.Node, e.Update.HardState.Term}, e.Update.HardState.Vote}] = true
	}
	if !becameLeader(m, e) {
		return nil
	}
	hasNotVoted := func(n wire.NodeID) bool { return !votes[durableVote{ballot{n, e.Term}, e.Node}] }
	if survivors, isRescue := m.rescues[ballot{e.Node, e.Term}]; isRescue {
		if at := slices.IndexFunc(survivors, hasNotVoted); at >= 0 {
			return fmt.Errorf("%s leads the rescue in term %d without the vote of %s", e.Node, e.Term, survivors[at])
		}
		return nil
	}
	voters := slices.DeleteFunc(slices.Clone(e.Membership.AllVoters()), hasNotVoted)
	if !isQuorum(&e.Membership, voters) {
		return fmt.Errorf("%s leads term %d with %s of %s",
			e.Node, e.Term, Plural(len(voters), "durable vote"), FormatMembership(&e.Membership))
	}
	return nil
}

// leaderCompleteness checks that a leader holds every entry that was committed in an earlier term
// (thesis figure 3.2). It checks a leader when that is elected, and again whenever a replica in an
// earlier term commits an entry.
//
// Entries that were committed in later terms are exempt. A slow candidate can still win an old
// term, and may then rightly lack entries that newer leaders have committed.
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
// a voter, except in a rescue. The map has the campaigns that a voter has begun.
type onlyVotersCampaign map[ballot]bool

// observe notes a campaign, or judges a request for a vote.
func (begunAsVoter onlyVotersCampaign) observe(m *Model, e *Event) error {
	if e.Kind == EventState && e.Role == raft.Candidate && e.Membership.IsVoter(e.Node) {
		begunAsVoter[ballot{e.Node, e.Term}] = true
	}
	if e.Kind != EventSend || (e.Message.Type != wire.MsgVote && e.Message.Type != wire.MsgPreVote) {
		return nil
	}
	if _, isRescue := m.rescues[ballot{e.Node, e.Message.Term}]; isRescue {
		return nil
	}
	// A candidate's requests wait for its disk. If it has given up meanwhile, they are like any
	// that the network has delayed, and it counts no reply.
	r := m.Replica(e.Node)
	if e.Message.Type == wire.MsgVote && begunAsVoter[ballot{e.Node, e.Message.Term}] && r.Now.Role == raft.Follower {
		return nil
	}
	if !r.Membership.IsVoter(e.Node) {
		return fmt.Errorf("%s asks for a vote in term %d and knows %s",
			e.Node, e.Message.Term, FormatMembership(&r.Membership))
	}
	return nil
}

// changesAppliedBeforeCampaign checks that a replica neither begins an election nor wins one while
// its log has a committed change of the membership that it has not applied. With the membership
// from before that change, it could win by a majority that overlaps no present one.
func changesAppliedBeforeCampaign(m *Model, e *Event) error {
	r := m.Replica(e.Node)
	takesNewRole := r.Now.Role != r.Was.Role || r.Now.Term != r.Was.Term
	if e.Kind != EventState || e.Role == raft.Follower || !takesNewRole {
		return nil
	}
	for i := e.Membership.Index + 1; i <= r.Now.Commit; i++ {
		if r.View.At(i).Kind == wire.EntryChange {
			return fmt.Errorf("%s becomes %s and has not applied the committed change %d", e.Node, e.Role, i)
		}
	}
	return nil
}

func isLeader(s State) bool { return s.Role == raft.Leader }
