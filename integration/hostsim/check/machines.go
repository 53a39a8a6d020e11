package check

import (
	"fmt"
	"slices"

	"flotilla/raft/wire"
)

// Applied describes one command that a state machine has applied, and its result.
type Applied struct {
	Index wire.Index
	Term  wire.Term
	// Command and Result are digests of the bytes, made by Sum.
	Command, Result uint64
}

// Machines checks two safety properties of Raft, from what the state machines of all nodes apply:
//   - State machine safety: all machines of a group get the same commands in the same order, and
//     return the same results.
//   - Leader completeness: every later leader has all applied commands in its log.
//
// It keeps one history for each group. The first machine to apply a command appends it to that
// history, and every other machine is compared with it. at(&c.groups, g) returns the history of
// group g, and creates it if necessary. In messages, 5@2 means the entry with index 5 and term 2.
type Machines struct {
	groups []history
}

// history holds the commands of one group, in the order in which they were applied.
type history struct {
	applied []Applied
	// committedBy[n] is a term by which command n and all earlier ones were certainly committed. So
	// a leader of a later term must have command n.
	//
	// It is the current term of the first node that applied command n, or committedBy[n-1] if that
	// is higher. The list is therefore sorted. The term of the command's own entry cannot be used,
	// because an entry may be committed in a later term than its own.
	committedBy []wire.Term
}

// Apply records that node's machine of group g has applied a as its command number n, counted from
// 0. It returns an error if another machine has applied something else there. term is the node's
// current term. fresh reports that this machine is the first to apply command n.
func (c *Machines) Apply(node wire.NodeID, g wire.GroupID, n int, a Applied, term wire.Term) (fresh bool, err error) {
	h := at(&c.groups, g)
	switch {
	case n > len(h.applied):
		// The node has skipped a command.
		return false, fmt.Errorf("node %d applies command %d of group %d, of which only %d are known",
			node, n, g, len(h.applied))
	case n == len(h.applied):
		err := h.extend(node, g, a, term)
		return err == nil, err
	}

	was := h.applied[n]
	if was.Index != a.Index || was.Term != a.Term || was.Command != a.Command {
		return false, fmt.Errorf("node %d applies %d@%d as command %d of group %d, another node had applied %d@%d there (same command: %t)",
			node, a.Index, a.Term, n, g, was.Index, was.Term, was.Command == a.Command)
	}
	if was.Result != a.Result {
		return false, fmt.Errorf("node %d has another result for command %d of group %d at %d@%d",
			node, n, g, a.Index, a.Term)
	}
	return false, nil
}

// extend appends a command that node's machine is the first to apply. The command's index and term
// must not be below those of the command before it. term is the node's current term.
func (h *history) extend(node wire.NodeID, g wire.GroupID, a Applied, term wire.Term) error {
	if n := len(h.applied); n > 0 {
		last := h.applied[n-1]
		if a.Index < last.Index || a.Term < last.Term {
			return fmt.Errorf("node %d applies %d@%d of group %d after %d@%d",
				node, a.Index, a.Term, g, last.Index, last.Term)
		}
		term = max(term, h.committedBy[n-1])
	}
	h.applied = append(h.applied, a)
	h.committedBy = append(h.committedBy, term)
	return nil
}

// search returns the position of the first command at or after the log index, and reports whether
// that command is at index itself.
func (h *history) search(index wire.Index) (position int, found bool) {
	return slices.BinarySearchFunc(h.applied, index, func(a Applied, i wire.Index) int {
		return int(a.Index) - int(i)
	})
}

// Acknowledged checks the answer that a client got for a command. Some machine must have applied
// the command at that index and term, with that result.
func (c *Machines) Acknowledged(g wire.GroupID, answer Applied) error {
	h := at(&c.groups, g)
	i, _ := h.search(answer.Index)
	// One log entry can hold several commands, which then share its index.
	for ; i < len(h.applied) && h.applied[i].Index == answer.Index; i++ {
		if h.applied[i] == answer {
			return nil
		}
	}
	return fmt.Errorf("a command of group %d was acknowledged at %d@%d, where no machine has been given it with that result",
		g, answer.Index, answer.Term)
}

// Elected checks that node, the new leader of group g in term, has the last command that is known
// to have been committed in an earlier term. termAt returns the term of an entry in node's log, or
// 0 if there is no such entry.
func (c *Machines) Elected(node wire.NodeID, g wire.GroupID, term wire.Term, termAt func(wire.Index) wire.Term) error {
	h := at(&c.groups, g)
	// The first n commands are known to have been committed in earlier terms.
	n, _ := slices.BinarySearch(h.committedBy, term)
	if n == 0 {
		return nil
	}
	if a := h.applied[n-1]; termAt(a.Index) != a.Term {
		return fmt.Errorf("node %d leads group %d in term %d and has term %d at %d, where a command of term %d was applied",
			node, g, term, termAt(a.Index), a.Index, a.Term)
	}
	return nil
}

// Forget drops the commands of group g after index. It is for a group that has lost its majority,
// and so may have lost those commands.
func (c *Machines) Forget(g wire.GroupID, index wire.Index) {
	h, n := at(&c.groups, g), c.CountTo(g, index)
	h.applied, h.committedBy = h.applied[:n], h.committedBy[:n]
}

// Holds describes a replica's log. It reports whether the log has the entry with the given index
// and term, or a snapshot that covers it.
type Holds func(wire.Index, wire.Term) bool

// HeldBy returns the index of the last applied command of group g whose entry is in the given log,
// or 0 if the log has none.
func (c *Machines) HeldBy(g wire.GroupID, log Holds) wire.Index {
	for _, a := range slices.Backward(at(&c.groups, g).applied) {
		if log(a.Index, a.Term) {
			return a.Index
		}
	}
	return 0
}

// Count returns how many commands of group g are known to have been applied.
func (c *Machines) Count(g wire.GroupID) int { return len(at(&c.groups, g).applied) }

// CountTo returns how many applied commands of group g are at or before index.
func (c *Machines) CountTo(g wire.GroupID, index wire.Index) int {
	n, _ := at(&c.groups, g).search(index + 1)
	return n
}

// Term returns the term of the command of group g that was applied at index, or 0 if there is none.
func (c *Machines) Term(g wire.GroupID, index wire.Index) wire.Term {
	h := at(&c.groups, g)
	i, found := h.search(index)
	if !found {
		return 0
	}
	return h.applied[i].Term
}
