package rafttest

import (
	"fmt"

	"flotilla/raft"
	"flotilla/raft/wire"
)

// The checkers in this file are about replicas that have lost their disk (raft/rebuilt.go), and
// about groups that have lost their majority (raft/rescue.go).

// rebuiltReplica checks that a rebuilt replica cannot be taken for the former member with its id.
//
// Say that the group has added the replica again in term 5. A leader or candidate of term 4 may not
// know of that, and would count it as the former member. So the replica must help nobody in a term
// below 5. It also starts with the group's first membership. Except in a rescue, it must not
// campaign until it has applied the change that added it.
func rebuiltReplica(m *Model, e *Event) error {
	r := m.Replica(e.Node)
	if r.since == 0 {
		return nil
	}
	if e.Kind == EventSend && helpsReceiver(&e.Message) && e.Message.Term < r.sinceTerm {
		return fmt.Errorf("%s is a member since term %d, and sends %s", e.Node, r.sinceTerm, FormatMessage(&e.Message))
	}
	_, isRescue := m.rescues[ballot{e.Node, e.Term}]
	if e.Kind == EventState && e.Role != raft.Follower && e.Membership.Index < r.since && !isRescue {
		return fmt.Errorf("%s is a member since %d, and is %s with %s",
			e.Node, r.since, e.Role, FormatMembership(&e.Membership))
	}
	return nil
}

// helpsReceiver reports whether msg counts towards a quorum: of an election, a commit or a read.
func helpsReceiver(msg *wire.Message) bool {
	switch msg.Type {
	case wire.MsgVoteReply:
		return !msg.Refused()
	case wire.MsgAppendReply:
		return !msg.Refused() && msg.Index > 0
	case wire.MsgHeartbeatReply:
		return msg.Context != 0
	case wire.MsgReadIndex:
		return msg.SenderCounts()
	}
	return false
}

// rescueKeepsKnown checks that a rescue discards no entry that a survivor knows to be committed.
// That survivor may have applied the entry, and could never follow the winner.
func rescueKeepsKnown(m *Model, e *Event) error {
	if e.Kind != eventDiscard {
		return nil
	}
	for _, n := range m.survivors() {
		r := m.Replica(n)
		known := r.Hard.Commit
		if r.Alive {
			known = max(known, r.Now.Commit)
		}
		if known > e.Index {
			return fmt.Errorf("%s wins a rescue without entry %d, and %s knows that %d is committed",
				e.Node, e.Index+1, n, known)
		}
	}
	return nil
}
