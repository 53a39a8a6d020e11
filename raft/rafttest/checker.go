package rafttest

import (
	"fmt"

	"flotilla/raft/wire"
)

// Checker watches one invariant. Observe is called after the model has processed an event, and
// returns an error if the invariant is broken. After an error it is not called again.
type Checker struct {
	// Name identifies the invariant in a report: its number in package raft's comment, then a
	// few words.
	Name    string
	Observe func(m *Model, e *Event) error
}

// Checkers returns a fresh checker for every invariant that holds at all times.
func Checkers() []Checker {
	memberships := &membershipChain{
		known: map[wire.Index]wire.Membership{},
		at:    map[wire.NodeID]wire.Membership{},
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
		{"I2 vote durability", voteDurability{}.observe},
		{"I16 single vote", singleVote{}.observe},
		{"I8 acknowledgement durability", ackDurability},
		{"I14 linearizable read", linearizableRead{}.observe},
		{"I13 only voters campaign", onlyVotersCampaign},
		{"I12 one change at a time", oneChange},
		{"I12 joint is left", jointIsLeft},
		{"I12 membership chain", memberships.observe},
		{"I18 snapshot safety", (&snapshotSafety{installing: map[wire.NodeID]bool{}}).observe},
		{"I20 quiet sleep", quietSleep{}.observe},
	}
}

// Violation is a broken invariant.
type Violation struct {
	// Checker is the name of the invariant; "core" for a panic, "disk" for an illegal write.
	Checker string
	Err     error
}

// Error names the invariant and what broke it.
func (v *Violation) Error() string {
	return fmt.Sprintf("%s broken: %v", v.Checker, v.Err)
}

// Unwrap returns what broke the invariant.
func (v *Violation) Unwrap() error { return v.Err }

// ballot is one node's vote of one term.
type ballot struct {
	node wire.NodeID
	term wire.Term
}

// becameLeader reports whether e is the event of a replica becoming leader of a term.
func becameLeader(m *Model, e *Event) bool {
	if e.Kind != EventState {
		return false
	}
	r := m.Replica(e.Node)
	return isLeader(r.Now) && !(isLeader(r.Was) && r.Was.Term == r.Now.Term)
}

// leaderAdvancedCommit reports whether e is the event of a leader moving its commit index in its
// own term.
func leaderAdvancedCommit(m *Model, e *Event) bool {
	if e.Kind != EventState {
		return false
	}
	r := m.Replica(e.Node)
	return isLeader(r.Now) && isLeader(r.Was) && r.Was.Term == r.Now.Term && r.Now.Commit > r.Was.Commit
}
