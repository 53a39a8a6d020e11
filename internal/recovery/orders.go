package recovery

import (
	"flotilla/catalog"
	"flotilla/epoch"
	"flotilla/internal/admin/ops"
	"flotilla/raft/wire"
)

// An order can arrive at any time after it was planned, and more than once. By then the group may
// have new members that commit without the order's survivors, or the lost nodes may have returned.
// So each order names the state of its receiver that it was planned for, and the receiver ignores
// it in any other. The sender needs no answer to that: the next reports show what is left to do.
//
// Versions 0.4 and 0.5 name no state, and skip the fields that do. Their orders are checked against
// what the receiver knows. A barrier names none either, because an empty entry is right in every
// state.

// LogEnd is the state that an election is planned for: the end of the candidate's log. The
// survivors can stop being the group's only voters only by further entries. Unlike the membership
// in effect, the log does not go back in a crash. The zero value names no state.
type LogEnd struct {
	// Term is that of the last entry, and Next the index after it.
	Term wire.Term
	Next wire.Index
}

// LogEnd returns the end of the log that r describes.
func (r *Report) LogEnd() LogEnd { return LogEnd{r.LastTerm, r.Last + 1} }

// isLate reports whether the candidate that r describes has left the state e. If e names none,
// isOver decides.
func (e LogEnd) isLate(r *Report, isOver bool) bool {
	if e == (LogEnd{}) {
		return isOver
	}
	return e != r.LogEnd()
}

// Order instructs a survivor to become the leader of group 0. All Survivors have shut out the nodes
// that Command names.
type Order struct {
	Survivors []wire.NodeID
	Command   catalog.Recover
	For       LogEnd `record:",optional"`
}

func (o *Order) isLate(r *Report) bool {
	hasGrown := r.isRecovered(o.Command.Gone, union(o.Survivors, r.Expected))
	return o.For.isLate(r, hasGrown || r.Epoch > o.Command.Observed)
}

// GroupOrder instructs a survivor to become the leader of a data group, and to begin its term with
// the command First.
type GroupOrder struct {
	Group     wire.GroupID
	Survivors []wire.NodeID
	First     []byte
	For       LogEnd `record:",optional"`
}

func (o *GroupOrder) isLate(r *Report, g *catalog.Group) bool {
	return o.For.isLate(r, keepsQuorum(g, &r.Members, r.Removed))
}

// NodesOrder instructs a survivor to shut out the lost nodes, or to remove them. Its state is the
// epoch and not the log, which grows all the time in a group 0 that has kept its quorum.
type NodesOrder struct {
	ops.LostNodes
	// Expires is the first epoch in which the order is ignored. 0 names no state.
	Expires epoch.Epoch `record:",optional"`
}

// NodesOrder returns the order for s.ShutOutAt and s.Remove.
func (s *Step) NodesOrder(gone []wire.NodeID) NodesOrder {
	return NodesOrder{ops.LostNodes{Nodes: gone}, s.Epoch + 1}
}

func (o *NodesOrder) isLate(v *catalog.View) bool { return o.Expires != 0 && v.Epoch >= o.Expires }
