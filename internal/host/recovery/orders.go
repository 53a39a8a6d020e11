package recovery

import (
	"flotilla/catalog"
	"flotilla/epoch"
	"flotilla/raft"
	"flotilla/raft/wire"
)

// A recovery brings back a group that has lost its quorum, with the nodes that are left (the
// survivors). It works in rounds: it collects a Report from each survivor, plans a step, and sends
// the survivors orders that carry the step out. This file has those orders.
//
// An order can arrive at any time after it was planned, and more than once. By then the group may
// have new members that commit without the order's survivors, or the lost nodes may have returned.
// Such an order is late, and must have no effect. So each order names the state of its receiver
// that it was planned for, and the receiver ignores it in any other state. The sender need not be
// told: the next reports show what is left to do. An order to lead is judged in the same step
// of the replica in which it takes effect (multiraft.Engine.RescueIf).
//
// An order to commit a barrier names no state, because a barrier is an empty entry, which is
// harmless in every state.

// LogEnd is the end of a survivor's log. An order to become the leader names it as the state that
// the order was planned for.
//
// The end of the log suits that purpose for two reasons. The group can get other voters than the
// survivors only through further entries, which move the end. And the log is durable, while the
// membership in effect can go back in a crash. No log has the zero value as its end.
type LogEnd struct {
	// Term is the term of the last entry, and Next is the index after that entry.
	Term wire.Term
	Next wire.Index
}

// LogEnd returns the end of the log that r describes.
func (r *Report) LogEnd() LogEnd { return LogEnd{r.LastTerm, r.Last + 1} }

// isCurrent reports whether a replica is in the state e, so that an order for e is not late.
func (e LogEnd) isCurrent(now raft.Status) bool { return e == LogEnd{now.LastTerm, now.Last + 1} }

// Order instructs a survivor to become the leader of group 0, and to commit Command. Command.Gone
// lists the lost nodes. All Survivors have shut those out, which means that they refuse their
// connections. For is the state that the order was planned for.
type Order struct {
	Survivors []wire.NodeID
	Command   catalog.Recover
	For       LogEnd `record:",optional"`
}

// GroupOrder instructs a survivor to become the leader of a data group, and to begin its term with
// the command First, if there is one. For is the state that the order was planned for.
type GroupOrder struct {
	Group     wire.GroupID
	Survivors []wire.NodeID
	First     []byte
	For       LogEnd `record:",optional"`
}

// NodesOrder instructs a survivor to shut out the lost nodes, or to remove them from the cluster.
// The state that it names is the epoch. The end of the log would not do, because the log grows all
// the time in a group 0 that has kept its quorum.
type NodesOrder struct {
	Nodes []wire.NodeID
	// WithQuorum is never set. It keeps the place of a field in the encoding.
	WithQuorum bool `record:",optional"`
	// Expires is the first epoch in which the order is ignored.
	Expires epoch.Epoch `record:",optional"`
}

// NodesOrder returns the order with which step s has the lost nodes, gone, shut out (s.ShutOutAt)
// or removed (s.Remove). It is valid up to the epoch for which s was planned.
func (s *Step) NodesOrder(gone []wire.NodeID) NodesOrder {
	return NodesOrder{Nodes: gone, Expires: s.Epoch + 1}
}

func (o *NodesOrder) isLate(v *catalog.View) bool { return v.Epoch >= o.Expires }
