package load

import (
	"context"
	"errors"
	"slices"
	"sync"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
)

// errFormerKeyspace takes the place of a read that a former keyspace has answered.
var errFormerKeyspace = errors.New("the node has not heard that its keyspace was replaced")

// formerKeyspaces knows the keyspaces from which a tenant has been switched away. Each keyspace is
// known by the cluster id in its answers.
//
// When the tenant returns to a site, a new keyspace has replaced the former one there. A node that
// was cut off meanwhile may answer reads from the former one until it hears of that. The manual
// says so, and those reads therefore count as failed. A write that a former keyspace takes is judged
// like any other, and so is every answer of the present keyspace.
type formerKeyspaces struct {
	mu sync.Mutex
	// seenAt has, for each cluster id, the nodes that have answered with it.
	seenAt map[uint64][]Node
	ids    []uint64
	// onRead is Config.FormerRead.
	onRead func()
}

// add records that all keyspaces which have answered at the nodes of a site are former ones.
func (f *formerKeyspaces) add(site []Node) {
	f.mu.Lock()
	defer f.mu.Unlock()
	atSite := func(n Node) bool { return slices.Contains(site, n) }
	for id, nodes := range f.seenAt {
		if slices.ContainsFunc(nodes, atSite) && !slices.Contains(f.ids, id) {
			f.ids = append(f.ids, id)
		}
	}
}

// check records the reply of node n, and refuses it if it is a read of a former keyspace.
func (f *formerKeyspaces) check(n Node, reply any) error {
	withHeader, ok := reply.(interface{ GetHeader() *pb.ResponseHeader })
	if !ok || withHeader.GetHeader().GetClusterId() == 0 {
		return nil
	}
	id := withHeader.GetHeader().GetClusterId()

	f.mu.Lock()
	defer f.mu.Unlock()
	if f.seenAt == nil {
		f.seenAt = map[uint64][]Node{}
	}
	if !slices.Contains(f.seenAt[id], n) {
		f.seenAt[id] = append(f.seenAt[id], n)
	}
	if slices.Contains(f.ids, id) && onlyReads(reply) {
		if f.onRead != nil {
			f.onRead()
		}
		return errFormerKeyspace
	}
	return nil
}

// filter returns an interceptor that passes the replies of node n to check.
func (f *formerKeyspaces) filter(n Node) grpc.UnaryClientInterceptor {
	return func(ctx context.Context, method string, request, reply any,
		conn *grpc.ClientConn, invoke grpc.UnaryInvoker, options ...grpc.CallOption,
	) error {
		if err := invoke(ctx, method, request, reply, conn, options...); err != nil {
			return err
		}
		return f.check(n, reply)
	}
}

// onlyReads reports whether reply is that of a read of keys, or of a transaction that did no more.
func onlyReads(reply any) bool {
	switch reply := reply.(type) {
	case *pb.RangeResponse:
		return true
	case *pb.TxnResponse:
		return !slices.ContainsFunc(reply.Responses, func(op *pb.ResponseOp) bool {
			return op.GetResponseRange() == nil
		})
	}
	return false
}
