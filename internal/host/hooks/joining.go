package hooks

import (
	"context"

	"flotilla/quictransport/pki"
	"flotilla/raft/wire"
)

// JoinRefusal says that a member has not admitted a node, whose Open goes on asking.
type JoinRefusal struct {
	Node          wire.NodeID
	Cluster, Addr string
	// TLS has the node's credentials.
	TLS *pki.Source
	Err error
}

type joinRefusalKey struct{}

// OnJoinRefusal returns a context that makes Open call tell, and wait for it, whenever a
// member gives a new reason not to admit the node.
func OnJoinRefusal(ctx context.Context, tell func(JoinRefusal)) context.Context {
	return context.WithValue(ctx, joinRefusalKey{}, tell)
}

// TellJoinRefusal calls the function that OnJoinRefusal has put into ctx, if there is one.
func TellJoinRefusal(ctx context.Context, r JoinRefusal) {
	if tell, found := ctx.Value(joinRefusalKey{}).(func(JoinRefusal)); found {
		tell(r)
	}
}
