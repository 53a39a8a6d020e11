package rafttest

import (
	"flotilla/raft"
	"flotilla/raft/wire"
)

// This file builds the events of the hand-made histories in check_test.go.

func start(n wire.NodeID) Event { return startAt(n, wire.HardState{}) }

func startAt(n wire.NodeID, h wire.HardState) Event {
	return Event{Kind: EventStart, Node: n, HardState: h, Membership: initial}
}

var initial = wire.Membership{Voters: []wire.NodeID{1, 2, 3}, Learners: []wire.NodeID{4}}

func state(n wire.NodeID, role raft.Role, term wire.Term, commit wire.Index) Event {
	return Event{Kind: EventState, Node: n, Role: role, Term: term, Index: commit, Membership: initial}
}

func crash(n wire.NodeID) Event { return Event{Kind: EventCrash, Node: n} }

func writes(n wire.NodeID, u wire.LogUpdate) Event {
	return Event{Kind: EventWrite, Node: n, Update: u}
}

func durable(n wire.NodeID, u wire.LogUpdate) Event {
	return Event{Kind: EventDurable, Node: n, Update: u}
}

func vote(term wire.Term, candidate wire.NodeID) wire.LogUpdate {
	return wire.LogUpdate{SetHardState: true, HardState: wire.HardState{Term: term, Vote: candidate}}
}

// entries returns an update with entries from index first on, one for each term.
func entries(first wire.Index, terms ...wire.Term) wire.LogUpdate {
	u := wire.LogUpdate{SetHardState: true, HardState: wire.HardState{Term: terms[len(terms)-1]}}
	for i, t := range terms {
		u.Entries = append(u.Entries, wire.Entry{
			Index: first + wire.Index(i),
			Term:  t,
			Kind:  wire.EntryData,
			Data:  []byte{'x'},
		})
	}
	return u
}

func change(i wire.Index, t wire.Term) wire.LogUpdate {
	u := entries(i, t)
	u.Entries[0].Kind = wire.EntryChange
	return u
}

func changes(i wire.Index, t wire.Term, set wire.ChangeSet) wire.LogUpdate {
	u := change(i, t)
	u.Entries[0].Data = wire.AppendChangeSet(nil, &set)
	return u
}

// joint is on the way from initial to 1 and 4.
var joint = wire.Membership{Voters: []wire.NodeID{1, 4}, Outgoing: []wire.NodeID{1, 2, 3}}

func since(i wire.Index, m wire.Membership) wire.Membership {
	m.Index = i
	return m
}

// withMembers is e with another membership.
func withMembers(m wire.Membership, e Event) Event {
	e.Membership = m
	return e
}

// hasMembers is the event of a membership that takes effect on n.
func hasMembers(n wire.NodeID, m wire.Membership) Event {
	return Event{Kind: EventMembership, Node: n, Membership: m}
}

func withOtherData(u wire.LogUpdate) wire.LogUpdate {
	u = cloneUpdate(u)
	u.Entries[0].Data = []byte("another")
	return u
}

func sends(m wire.Message) Event { return Event{Kind: EventSend, Node: m.From, Message: m} }

func applies(n wire.NodeID, i wire.Index, t wire.Term) Event {
	return Event{Kind: EventApply, Node: n, Entry: entries(i, t).Entries[0]}
}

// committed are two entries of term 1 that node 1 regards as committed.
var committed = history(writes(1, entries(1, 1, 1)), state(1, raft.Follower, 1, 2))

// since2 is the membership after a change in entry 2.
var since2 = wire.Membership{Index: 2, Voters: []wire.NodeID{1, 2}}

func appliesChange(n wire.NodeID, m wire.Membership) Event {
	return Event{Kind: EventMembership, Node: n, Membership: m}
}

func snapshot(n wire.NodeID, kind EventKind, i wire.Index, m wire.Membership, sum uint64) Event {
	return Event{Kind: kind, Node: n, Snapshot: wire.Snapshot{Index: i, Term: 1, Membership: m}, Sum: sum}
}

func startFrom(n wire.NodeID, i wire.Index, sum uint64) Event {
	e := start(n)
	e.Index, e.Sum = i, sum
	return e
}

func sleeps(n wire.NodeID) Event { return Event{Kind: EventAsleep, Node: n} }

func wakes(n wire.NodeID) Event { return Event{Kind: EventAwake, Node: n} }

// everywhere are two entries of term 1 on all disks.
var everywhere = history(
	stored(1, entries(1, 1, 1)),
	stored(2, entries(1, 1, 1)),
	stored(3, entries(1, 1, 1)),
	stored(4, entries(1, 1, 1)),
)

func readRequested(n wire.NodeID, context uint64) Event {
	return Event{Kind: EventRead, Node: n, Context: context}
}

func readDone(n wire.NodeID, context uint64, i wire.Index) Event {
	return Event{Kind: EventReadDone, Node: n, Context: context, Index: i}
}

// stored is a write that is on disk at once.
func stored(n wire.NodeID, u wire.LogUpdate) []Event { return []Event{writes(n, u), durable(n, u)} }

func history(parts ...any) []Event {
	var h []Event
	for _, p := range parts {
		switch p := p.(type) {
		case Event:
			h = append(h, p)
		case []Event:
			h = append(h, p...)
		}
	}
	return h
}

func voteReply(from, to wire.NodeID, term wire.Term) Event {
	return sends(wire.Message{Type: wire.MsgVoteReply, From: from, To: to, Term: term})
}

func ack(from, to wire.NodeID, term wire.Term, i wire.Index) Event {
	return sends(wire.Message{Type: wire.MsgAppendReply, From: from, To: to, Term: term, Index: i})
}

// follows is the state of a follower that knows its leader.
func follows(n, leader wire.NodeID, term wire.Term, commit wire.Index) Event {
	e := state(n, raft.Follower, term, commit)
	e.Leader = leader
	return e
}

// offers is an append of node 1 in term with an offer up to i.
func offers(to wire.NodeID, term wire.Term, i wire.Index) Event {
	m := wire.Message{Type: wire.MsgAppend, From: 1, To: to, Term: term}
	m.SetOffer(i)
	return sends(m)
}

// elected is a legal election of n with the votes of 1 and 2.
func elected(n wire.NodeID, term wire.Term) []Event {
	return history(durable(1, vote(term, n)), durable(2, vote(term, n)), state(n, raft.Leader, term, 0))
}

// rebuiltInTerm2 rebuilds n as a member since entry 2, which has term 2.
func rebuiltInTerm2(n wire.NodeID) []Event {
	return history(
		writes(1, entries(1, 1, 2)),
		state(1, raft.Follower, 2, 2),
		crash(n),
		Event{Kind: eventRebuild, Node: n, Index: 2},
		start(n),
	)
}

// rescueBy gives up node 3, and has n begin a rescue in term 9.
func rescueBy(n wire.NodeID) []Event {
	return []Event{{Kind: eventGiveUp, Node: 3}, {Kind: eventRescue, Node: n, Term: 9}}
}
