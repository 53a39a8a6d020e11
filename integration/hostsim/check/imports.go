package check

import (
	"fmt"
	"slices"

	"flotilla/catalog"
	"flotilla/raft/wire"
)

// Imports checks that an import is atomic (internal/host/steward/DESIGN.md#importing-a-group). An
// import makes a new group from an existing state. One node reserves a group id (Begun), and
// restores the state into its own replica (Restored). Only then does the group appear in the
// catalog (Made). An import can also be cancelled before that (Ended).
//
// The simulation calls the method of that name at each of these steps. A method returns an error if
// one of these rules is broken:
//   - The id of an import is used once.
//   - An import becomes a group only after its first replica has the state.
//   - No machine applies a command before it has the state, and nothing is acknowledged before the
//     group exists.
//   - An import that was reported as failed never becomes a group, and a cancelled one leaves
//     no files.
type Imports struct {
	// groups is indexed by group id. at(&c.groups, g) returns a pointer to the element of g, which
	// is zero for a group that was never imported.
	groups []importProgress
}

// importProgress is the progress of one import. node is the importing node, and index is the log
// index of the imported state.
type importProgress struct {
	stage importStage
	node  wire.NodeID
	index wire.Index
	// restoredOn lists the nodes that have restored the state. sum is the digest of the value of
	// one key in that state, which no client overwrites. So that key shows at any later time
	// whether a replica has got the imported state.
	restoredOn []wire.NodeID
	sum        uint64
	// refused says that the caller was told that the import has failed.
	refused bool
}

type importStage uint8

const (
	importNone importStage = iota
	importBegun
	importMade
	importCancelled
	importDeleted // after it became a group
)

// Created records that g was created without an import.
func (c *Imports) Created(g wire.GroupID) error {
	if at(&c.groups, g).stage != importNone {
		return fmt.Errorf("group %d is created, and its id was given out for an import", g)
	}
	return nil
}

// Begun records that node has reserved the id g to import a state whose log index is index. sum is
// the digest that CheckValue must see later. idUsed is true if a group has or has had that id.
func (c *Imports) Begun(g wire.GroupID, node wire.NodeID, index wire.Index, sum uint64, idUsed bool) error {
	i := at(&c.groups, g)
	if i.stage != importNone || idUsed {
		return fmt.Errorf("id %d is given out to node %d for an import, and was given out before", g, node)
	}
	*i = importProgress{stage: importBegun, node: node, index: index, sum: sum}
	return nil
}

// CheckMembers checks that node is the only member in the snapshot that it imports.
func (c *Imports) CheckMembers(node wire.NodeID, g wire.GroupID, members *wire.Membership) error {
	if !members.Equal(&wire.Membership{Voters: []wire.NodeID{node}}) {
		return fmt.Errorf("node %d imports group %d with members %+v", node, g, *members)
	}
	return nil
}

// Restored records that node's machine of g has taken over a state at index.
func (c *Imports) Restored(node wire.NodeID, g wire.GroupID, index wire.Index) {
	if i := at(&c.groups, g); index >= i.index && !slices.Contains(i.restoredOn, node) {
		i.restoredOn = append(i.restoredOn, node)
	}
}

// Applies is called before node's machine of g applies a command, and checks that the machine has
// the imported state. applied is the index that the machine has reached.
func (c *Imports) Applies(node wire.NodeID, g wire.GroupID, applied wire.Index) error {
	if i := at(&c.groups, g); applied < i.index {
		return fmt.Errorf("node %d's machine of group %d is at %d and is given a command, and the group begins with a state at %d",
			node, g, applied, i.index)
	}
	return nil
}

// Made records that the import g has become a group. It checks that the importing node has the
// state, and that its log begins after that state. first is the first index of that log, or 0 if
// there is none.
func (c *Imports) Made(g wire.GroupID, first wire.Index) error {
	i := at(&c.groups, g)
	switch {
	case i.stage != importBegun:
		return fmt.Errorf("group %d is made of an import that is not under way", g)
	case i.refused:
		return fmt.Errorf("group %d exists, but its import was reported as failed", g)
	case first <= i.index || !slices.Contains(i.restoredOn, i.node):
		return fmt.Errorf("group %d is announced before node %d has its state at %d: its log begins at %d",
			g, i.node, i.index, first)
	}
	i.stage = importMade
	return nil
}

// Ended records that g was deleted or its import cancelled. stillRunning is true if the importing
// node has cancelled the import while it was still carrying it out, which is a violation.
func (c *Imports) Ended(g wire.GroupID, stillRunning bool) error {
	i := at(&c.groups, g)
	if stillRunning {
		return fmt.Errorf("node %d takes back the import of group %d, on which it works", i.node, g)
	}
	switch i.stage {
	case importBegun:
		i.stage = importCancelled
	case importMade:
		i.stage = importDeleted
	}
	return nil
}

// Refused records that the caller was told that the import has definitely failed.
func (c *Imports) Refused(g wire.GroupID) error {
	i := at(&c.groups, g)
	i.refused = true
	if i.stage == importMade {
		return fmt.Errorf("the import of group %d is reported as failed, but the group exists", g)
	}
	return nil
}

// Acknowledged is called when a command of g, or its import, is acknowledged to a client. It checks
// that g has become a group by then.
func (c *Imports) Acknowledged(g wire.GroupID) error {
	if i := at(&c.groups, g); i.stage == importBegun || i.stage == importCancelled {
		return fmt.Errorf("something of group %d is acknowledged, which is no group yet", g)
	}
	return nil
}

// CheckValue checks that a replica has the imported state. sum is the digest of its value of the
// key that is never overwritten.
func (c *Imports) CheckValue(node wire.NodeID, g wire.GroupID, sum uint64) error {
	if i := at(&c.groups, g); i.stage == importMade && i.sum != sum {
		return fmt.Errorf("node %d's machine of group %d has not got the state that was imported", node, g)
	}
	return nil
}

// Healed checks a node at the end of a run, when all faults are over. Its catalog v must have no
// unfinished import. strays are the groups of which the node has a snapshot but no replica, and
// staged are its temporary files. Both lists must be empty.
func (Imports) Healed(v *catalog.View, strays []wire.GroupID, staged []string) error {
	switch {
	case len(v.Imports) > 0:
		return fmt.Errorf("imports are under way still: %+v", v.Imports)
	case len(strays)+len(staged) > 0:
		return fmt.Errorf("node %d has something of groups %v without a replica, and %v",
			v.Identity.NodeID, strays, staged)
	}
	return nil
}
