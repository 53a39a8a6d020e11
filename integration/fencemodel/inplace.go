package fencemodel

import (
	"slices"

	"flotilla/catalog"
	"flotilla/internal/admin/ops"
	"flotilla/internal/format/level"
	"flotilla/internal/host/recovery"
	"flotilla/raft/wire"
)

// InPlaceCode is the product's code that the model checker ExploreInPlace calls. Tests can put
// faulty functions here, to show that the checker finds the faults.
//
// A recovery in place brings back a keyspace that has lost the majority of its replicas. It starts
// from the surviving replicas, and has these steps:
//
//  1. Each survivor shuts the lost nodes out, which means that it refuses their messages. It then
//     reports how far its log reaches.
//  2. A plan chooses one survivor (plan.Source), which becomes the leader.
//  3. That leader commits a "bump". The lost nodes may have given out revisions that no survivor
//     has seen, and the bump is an entry that raises the revision beyond those.
//  4. The leader makes the survivors the only voters.
type InPlaceCode struct {
	// Next plans the next step of the recovery from the survivors' reports.
	Next func(*catalog.Group, []wire.NodeID, map[wire.NodeID]recovery.ReplicaReport) (ops.GroupRecovery, error)
	// Revisions applies a log to a new keyspace, and returns the revision after each of its writes
	// and bumps.
	Revisions func([]LogEntry) []int64
	// BumpProposed is a fault. It makes the bump an ordinary proposal of the new leader, so that it
	// need not be the first entry of that leader's term.
	BumpProposed bool
}

// LogEntry is an entry of a keyspace's log.
type LogEntry uint8

// The entries. LostWrite is a write by the lost majority, and NewWrite is a write after the
// recovery. Bump raises the revision. NewVoters makes the survivors the only voters.
const (
	LostWrite LogEntry = iota + 1
	NewWrite
	Bump
	NewVoters
)

// These constants limit the model: how many writes the lost nodes have made, how many new writes
// follow, and how many elections take place. They are the same as in
// integration/model/inplace.pml.
const lostWrites, newWrites, elections = 2, 2, 3

// Nodes 1 and 2 survive, and nodes 3 to 5 are lost.
var survivingNodes, lostNodes = []wire.NodeID{1, 2}, []wire.NodeID{3, 4, 5}

// keyspaceLog is a replica's log. It has a fixed size, so that states are comparable.
type keyspaceLog struct {
	// Besides the writes, each election can add one Bump and one NewVoters.
	entries [lostWrites + newWrites + 2*elections]LogEntry
	size    int
	term    wire.Term // the term of the last entry; the writes of the lost nodes have term 0
}

func (l *keyspaceLog) add(e LogEntry, term wire.Term) {
	l.entries[l.size] = e
	l.size++
	l.term = term
}

func (l *keyspaceLog) count(e LogEntry) (n int) {
	for _, have := range l.entries {
		if have == e {
			n++
		}
	}
	return n
}

// inPlaceState is one state of the model. It follows integration/model/inplace.pml, but leaves
// out the backup. The lost nodes have already made all their writes, which may still reach a
// survivor. logs has the log of each survivor, and committed is the log that the leaders of the
// recovery have committed.
type inPlaceState struct {
	logs      [2]keyspaceLog
	committed keyspaceLog
	// shutOut says for each survivor whether it refuses the lost nodes.
	shutOut [2]bool
	// lostWritesReceived is the largest number of lost writes that any survivor has received.
	// newWritesMade counts the new writes.
	lostWritesReceived, newWritesMade int
	term                              wire.Term
	leader                            wire.NodeID
}

// ExploreInPlace tries every order of the events in a recovery with two survivors. A survivor can
// receive a write of the lost nodes, crash as the leader, or take a step of the recovery. The
// survivor that the plan chooses always wins the election, so a wrong choice shows as a broken
// property.
//
// ExploreInPlace returns the number of states, and the first of these properties that is broken:
//   - NothingLost: the committed log has every write of the lost nodes that a survivor had
//     received.
//   - BumpFirst: no new write is committed before a bump.
//   - OneContent: no revision is given out twice.
func ExploreInPlace(code InPlaceCode) (states int, violation *Violation) {
	// Many states share a committed log, so each log is judged only once.
	verdicts := map[keyspaceLog]string{}
	// search visits all states that the first function leads to. The second function returns the
	// name of the property that a state breaks, or "".
	return search(func(s inPlaceState) []inPlaceState { return s.successors(&code) }, func(s inPlaceState) string {
		if s.committed.size > 0 && s.committed.count(LostWrite) < s.lostWritesReceived {
			return "NothingLost"
		}
		if _, known := verdicts[s.committed]; !known {
			verdicts[s.committed] = s.committed.violation(&code)
		}
		return verdicts[s.committed]
	})
}

// successors returns the states that one step can lead to.
func (s inPlaceState) successors(code *InPlaceCode) (all []inPlaceState) {
	group := &catalog.Group{ID: 1, Name: "keyspace", Members: membersBeforeRecovery()}
	plan, err := code.Next(group, survivingNodes, s.reports())

	crashed := s
	crashed.leader = wire.NoNode
	all = append(all, crashed)

	for n, id := range survivingNodes {
		all = append(all, s.stepsWithLostNodes(n)...)
		isChosen := err == nil && plan.Source == id
		if isChosen && s.leader == wire.NoNode && s.term < elections {
			all = append(all, s.afterElection(code, n))
		}
		if s.leader == id {
			all = append(all, s.leaderSteps(n)...)
		}
	}
	return all
}

// stepsWithLostNodes returns the states in which survivor n has shut the lost nodes out, or has
// received one more of their writes.
func (s inPlaceState) stepsWithLostNodes(n int) (all []inPlaceState) {
	shut := s
	shut.shutOut[n] = true
	all = append(all, shut)

	log := s.logs[n]
	followsLostNodes := !s.shutOut[n] && log.term == 0
	if followsLostNodes && log.size < lostWrites {
		next := s
		next.logs[n].add(LostWrite, 0)
		next.lostWritesReceived = max(s.lostWritesReceived, log.size+1)
		all = append(all, next)
	}
	return all
}

// afterElection returns the state in which survivor n has become the leader.
func (s inPlaceState) afterElection(code *InPlaceCode, n int) inPlaceState {
	s.term++
	s.leader = survivingNodes[n]
	if !code.BumpProposed {
		s.logs[n].add(Bump, s.term)
	}
	return s
}

// leaderSteps returns the states that one step of survivor n, which is the leader, can lead to.
func (s inPlaceState) leaderSteps(n int) (all []inPlaceState) {
	follower := 1 - n // the other of the two survivors
	log := s.logs[n]

	// The leader appends its bump, if its log has no entry of its term yet. That happens only with
	// BumpProposed, because the election has otherwise appended the bump already.
	if log.term < s.term {
		all = append(all, s.afterAppend(n, Bump))
	}
	// The leader appends a client's write.
	if s.newWritesMade < newWrites {
		next := s.afterAppend(n, NewWrite)
		next.newWritesMade++
		all = append(all, next)
	}
	// The leader appends the change of voters, once its whole log is committed in its term.
	if log == s.committed && log.term == s.term && log.count(NewVoters) == 0 {
		all = append(all, s.afterAppend(n, NewVoters))
	}
	// The leader copies its log to the follower.
	if log.term == s.term {
		next := s
		next.logs[follower] = log
		all = append(all, next)
	}
	// The leader commits the log that both survivors have.
	if s.logs[follower].term == s.term {
		next := s
		next.committed = s.logs[follower]
		all = append(all, next)
	}
	return all
}

// afterAppend returns the state in which survivor n has appended e in the present term.
func (s inPlaceState) afterAppend(n int, e LogEntry) inPlaceState {
	s.logs[n].add(e, s.term)
	return s
}

// membersBeforeRecovery returns the keyspace's first membership, in which all five nodes vote.
func membersBeforeRecovery() wire.Membership {
	return wire.Membership{Voters: slices.Concat(survivingNodes, lostNodes)}
}

// members returns the keyspace's committed membership. Once the recovery has changed the voters,
// only the survivors vote.
func (s inPlaceState) members() wire.Membership {
	if s.committed.count(NewVoters) > 0 {
		return wire.Membership{Index: 1, Voters: survivingNodes}
	}
	return membersBeforeRecovery()
}

// reports returns what each survivor would tell the recovery about its replica.
func (s inPlaceState) reports() map[wire.NodeID]recovery.ReplicaReport {
	reports := map[wire.NodeID]recovery.ReplicaReport{}
	for n, id := range survivingNodes {
		r := recovery.Report{
			Node:     id,
			Leads:    s.leader == id,
			Members:  s.members(),
			Level:    level.Top,
			LastTerm: s.logs[n].term,
			Last:     wire.Index(s.logs[n].size),
		}
		if s.shutOut[n] {
			r.Removed = lostNodes
		}
		reports[id] = recovery.ReplicaReport{HasReplica: true, Report: r}
	}
	return reports
}

// violation returns the property that a committed log breaks, or "".
func (l *keyspaceLog) violation(code *InPlaceCode) string {
	entries := slices.DeleteFunc(slices.Clone(l.entries[:l.size]), func(e LogEntry) bool {
		return e == NewVoters
	})
	// givenOut is the highest revision that a client may have seen. An empty keyspace has revision
	// 1, and each lost write has taken one more.
	givenOut, bumped := int64(1+lostWrites), false
	for i, revision := range code.Revisions(entries) {
		bumped = bumped || entries[i] == Bump
		switch {
		case entries[i] != NewWrite:
			// Only new writes are judged.
		case !bumped:
			return "BumpFirst"
		case revision <= givenOut:
			return "OneContent"
		default:
			givenOut = revision
		}
	}
	return ""
}
