package rafttest

import (
	"fmt"

	"flotilla/raft/wire"
)

// Checker checks one invariant of Raft in a simulated cluster. The simulation reports everything
// that a replica does as an Event, and the Model keeps the state of all replicas as those events
// describe it. Observe is called for each event, after the model has been updated with it. It
// returns an error if the invariant is broken, and is then not called again.
type Checker struct {
	// Name identifies the invariant in a report. It is the invariant's number in the comment of
	// package raft, followed by a few words.
	Name    string
	Observe func(m *Model, e *Event) error
}

// Checkers returns a new checker for every invariant that must hold at all times.
func Checkers() []Checker {
	memberships := &membershipChain{
		known:  map[wire.Index]wire.Membership{},
		latest: map[wire.NodeID]wire.Membership{},
	}
	return []Checker{
		{"I1 election safety", electionSafety{}.observe},
		{"I1 election quorum", electionQuorum{}.observe},
		{"I6 leader completeness", leaderCompleteness},
		{"I4 log matching", logMatching{}.observe},
		{"I6 state machine safety", (&stateMachineSafety{next: map[wire.NodeID]wire.Index{}}).observe},
		{"I7 durable apply", durableApply},
		{"I16 term monotonic", termMonotonic},
		{"I5 commit monotonic", commitMonotonic},
		{"I9 commit quorum", commitQuorum},
		{"I9 commit term", commitTerm},
		{"I23 legal offer", legalOffer},
		{"I23 commit at a follower", newFollowerCommit().observe},
		{"I2 vote durability", voteDurability{}.observe},
		{"I16 single vote", singleVote{}.observe},
		{"I8 acknowledgement durability", ackDurability},
		{"I14 linearizable read", (&linearizableRead{open: map[readRequest]readMinIndex{}}).observe},
		{"I13 only voters campaign", onlyVotersCampaign{}.observe},
		{"I13 changes applied before a campaign", changesAppliedBeforeCampaign},
		{"I21 rebuilt replica", rebuiltReplica},
		{"I22 rescue keeps what survivors know", rescueKeepsKnown},
		{"I12 one change at a time", oneChange},
		{"I12 joint is left", jointIsLeft},
		{"I12 membership chain", memberships.observe},
		{"I18 snapshot safety", (&snapshotSafety{installing: map[wire.NodeID]bool{}}).observe},
		{"I20 quiet sleep", quietSleep{}.observe},
	}
}

// Violation is a broken invariant.
type Violation struct {
	// Checker is the name of the invariant. It is "core" if a core has panicked, and "disk" if a
	// core has asked for an illegal write.
	Checker string
	Err     error
}

// Error names the invariant and what broke it.
func (v *Violation) Error() string {
	return fmt.Sprintf("%s broken: %v", v.Checker, v.Err)
}

// Unwrap returns what broke the invariant.
func (v *Violation) Unwrap() error { return v.Err }

// ballot identifies the vote of one node in one term.
type ballot struct {
	node wire.NodeID
	term wire.Term
}

// becameLeader reports whether e shows a replica becoming the leader of a term. An EventState
// reports a change of a replica's state, and the model then has the old state in Was and the new
// one in Now.
func becameLeader(m *Model, e *Event) bool {
	if e.Kind != EventState {
		return false
	}
	r := m.Replica(e.Node)
	return isLeader(r.Now) && !(isLeader(r.Was) && r.Was.Term == r.Now.Term)
}

// leaderAdvancedCommit reports whether e shows a replica raising its commit index while it stays
// the leader of the same term.
func leaderAdvancedCommit(m *Model, e *Event) bool {
	if e.Kind != EventState {
		return false
	}
	r := m.Replica(e.Node)
	return isLeader(r.Now) && isLeader(r.Was) && r.Was.Term == r.Now.Term && r.Now.Commit > r.Was.Commit
}
