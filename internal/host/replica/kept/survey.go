package kept

import (
	"context"
	"sync"

	"flotilla/internal/admin/ops"
	"flotilla/raft/wire"
)

// Survey is what all members of a cluster keep.
type Survey struct {
	// Items is sorted by node and path.
	Items    []ops.Aside
	Replaced []ops.ReplacedKeyspace
	// Unasked are the members that have not answered. They may keep anything.
	Unasked []Unasked
}

// Unasked is a node that has not answered, and the reason.
type Unasked struct {
	Node wire.NodeID
	Err  error
}

// AskAll asks all members at once for what q selects. It fails only if no node names the members.
func AskAll(ctx context.Context, nodes Nodes, q ops.AsideQuery) (Survey, error) {
	q.Node = wire.NoNode
	overview, err := nodes.List(ctx, q)
	if err != nil {
		return Survey{}, err
	}

	items := make([][]ops.Aside, len(overview.Members))
	failures := make([]error, len(overview.Members))
	var asking sync.WaitGroup
	for i, id := range overview.Members {
		atNode := q
		atNode.Node = id
		asking.Go(func() { items[i], failures[i] = ListNode(ctx, nodes, atNode) })
	}
	asking.Wait()

	s := Survey{Replaced: overview.Replaced}
	for i, id := range overview.Members {
		s.Items = append(s.Items, items[i]...)
		if failures[i] != nil {
			s.Unasked = append(s.Unasked, Unasked{Node: id, Err: failures[i]})
		}
	}
	return s, nil
}
