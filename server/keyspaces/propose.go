package keyspaces

import (
	"context"

	"flotilla"
)

// Propose is Group.Propose for a client's command to a keyspace.
func (n *Node) Propose(ctx context.Context, g *flotilla.Group, command []byte) (flotilla.Result, error) {
	return g.Propose(ctx, command)
}
