package rafttest

import (
	"fmt"

	"flotilla/raft/wire"
)

// quietSleep checks that a sleeping replica sends and changes nothing, and that a leader sleeps
// only when its whole log is committed and on every member's disk. It holds which replicas
// are asleep.
type quietSleep map[wire.NodeID]bool

// observe notes which replicas sleep. It fails if a sleeping one sends a message, or if its state
// changes: Now is the state after an EventState, and Was the state before.
func (asleep quietSleep) observe(m *Model, e *Event) error {
	switch e.Kind {
	case EventStart, EventCrash, EventAwake:
		asleep[e.Node] = false
	case EventAsleep:
		asleep[e.Node] = true
		return checkMaySleep(m, e.Node)
	case EventSend, EventState:
		if r := m.Replica(e.Node); asleep[e.Node] && (e.Kind == EventSend || r.Now != r.Was) {
			return fmt.Errorf("%s sleeps and goes on: %s", e.Node, e)
		}
	}
	return nil
}

// checkMaySleep checks a replica that falls asleep, if it leads. Its whole log as the core sees it
// (View) must be committed, and the last entry must be in the log on each member's disk (Durable).
// The members' commit indexes are not checked, because a restart may lower them.
func checkMaySleep(m *Model, n wire.NodeID) error {
	r := m.Replica(n)
	if !isLeader(r.Now) {
		return nil
	}
	if last := r.View.Last(); r.Now.Commit != last {
		return fmt.Errorf("leader %s falls asleep with commit %d of %d", n, r.Now.Commit, last)
	}
	for _, o := range r.Membership.Members() {
		if !m.Replica(o).hasStored(&r.Membership, r.Now.Commit, r.View.At(r.Now.Commit)) {
			return fmt.Errorf("leader %s falls asleep with commit %d, which is not on the disk of %s",
				n, r.Now.Commit, o)
		}
	}
	return nil
}
