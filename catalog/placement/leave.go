package placement

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"flotilla/catalog"
	"flotilla/raft/wire"
)

// ErrLastNode means that no other node could take the node's replicas.
var ErrLastNode = errors.New("no other node could take over: add one first, or undrain one")

// QuorumError says that groups would be without a quorum if a node left now.
type QuorumError struct {
	Node wire.NodeID
	// Groups are the endangered groups, sorted by id. It is never empty.
	Groups []wire.GroupID
}

// namedGroups bounds the groups that the error's text names.
const namedGroups = 8

// Error names the groups and the next step.
func (e *QuorumError) Error() string {
	var names []string
	for _, g := range e.Groups[:min(len(e.Groups), namedGroups)] {
		names = append(names, g.String())
	}
	more := ""
	if n := len(e.Groups) - len(names); n > 0 {
		more = fmt.Sprintf(" and %d more", n)
	}
	return fmt.Sprintf("without node %d there would be no quorum in groups %s%s: start their other nodes, or wait until they have caught up",
		e.Node, strings.Join(names, ", "), more)
}

// CanRemove returns nil if node n may leave the cluster now. alive reports whether a node was heard
// lately.
//
// It returns a *QuorumError if, in some group in which n votes, the other voters that are able to
// vote would be no majority once n is removed (catalog.Departed). It returns ErrLastNode if no
// other node may hold replicas.
func CanRemove(v *catalog.View, n wire.NodeID, alive func(wire.NodeID) bool) error {
	var endangered []wire.GroupID
	for g := range v.Live() {
		if !v.QuorumWithout(g, n, catalog.Departed, alive) {
			endangered = append(endangered, g.ID)
		}
	}
	if len(endangered) > 0 {
		return &QuorumError{Node: n, Groups: endangered}
	}
	nodes := newNodeTable(v, Conditions{})
	if !slices.ContainsFunc(nodes, func(node plannedNode) bool { return node.eligible && node.id != n }) {
		return ErrLastNode
	}
	return nil
}
