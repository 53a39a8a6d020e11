package canvass

import (
	"context"
	"slices"

	"flotilla/raft/wire"
)

type givenUpKey struct{}

// Shunning returns a context whose requests the client sends to none of nodes. A node that was
// given up may still run, and would answer for a cluster that has ended. A canvass still asks it.
func Shunning(ctx context.Context, nodes []wire.NodeID) context.Context {
	return context.WithValue(ctx, givenUpKey{}, nodes)
}

// Shuns reports whether the requests in ctx must keep away from node id.
func Shuns(ctx context.Context, id wire.NodeID) bool {
	nodes, _ := ctx.Value(givenUpKey{}).([]wire.NodeID)
	return slices.Contains(nodes, id)
}
