package keyspaces

import (
	"cmp"
	"context"
	"sync/atomic"

	"flotilla"
	"flotilla/internal/format/state"
	"flotilla/mvcc/etcdfile"
	"flotilla/quictransport/peerrpc"
	"flotilla/server/limitadvice"
)

// Each node limits the requests at its etcd port, for the keyspaces that have no limits of their
// own. Data that comes from elsewhere, such as an imported etcd, may have been written under higher
// limits. Its clients would then be refused here. This file finds the lowest limits of all nodes,
// and the largest writes in such data. Package limitadvice compares the two.

// MaxRequestBytes is the size of the largest client request that fits into a keyspace's log. It is
// 1 KiB less than the largest command, because the node adds a little to each request.
const MaxRequestBytes = MaxCommand - 1<<10

// RequestLimits holds the two limits on one request that etcd has too: its size, and the number of
// operations in a transaction. The type is exported for flotilla's own packages.
type RequestLimits struct{ Bytes, TxnOps int64 }

// DefaultRequestLimits returns etcd's defaults: 1.5 MiB and 128 operations.
func DefaultRequestLimits() RequestLimits { return RequestLimits{Bytes: 3 << 19, TxnOps: 128} }

// requestLimits holds the limits of this node's etcd port, and caches the lowest limits of
// all nodes.
type requestLimits struct {
	own    atomic.Pointer[RequestLimits] // nil if the node has no etcd port
	lowest peerAnswer[RequestLimits]
}

// SetRequestLimits records the limits of this node's etcd port. Package server/etcd calls it.
func (n *Node) SetRequestLimits(l RequestLimits) { n.requestLimits.own.Store(&l) }

func (n *Node) serveRequestLimits(context.Context, flotilla.NodeID, peerrpc.None) (*RequestLimits, error) {
	return n.requestLimits.own.Load(), nil
}

// LowestRequestLimits returns the limits within which every node accepts a request. It leaves out
// the nodes that are down. If no node has an etcd port, it returns the defaults.
func (n *Node) LowestRequestLimits(ctx context.Context) (RequestLimits, error) {
	return n.requestLimits.lowest.get(ctx, n, n.askForLowestLimits)
}

func (n *Node) askForLowestLimits(ctx context.Context) RequestLimits {
	var lowest *RequestLimits
	for _, l := range limitsService.Gather(ctx, n.host, n.host.Reached(), peerrpc.None{}) {
		if l == nil {
			// That node has no etcd port.
			continue
		}
		if lowest == nil {
			lowest = l
		}
		lowest.Bytes = min(lowest.Bytes, l.Bytes)
		lowest.TxnOps = min(lowest.TxnOps, l.TxnOps)
	}
	return *cmp.Or(lowest, new(DefaultRequestLimits()))
}

// LargestWrites returns the sizes of the largest writes that this node's replica of g still has in
// its keys and history. It reads the replica's whole state for that, within the keyspace's share of
// the CPUs.
func (n *Node) LargestWrites(ctx context.Context, g flotilla.GroupID) (largest etcdfile.Largest, _ error) {
	m := n.store.Lookup(g)
	if m == nil {
		return largest, &flotilla.Error{
			Code:   flotilla.CodeNotApplied,
			Group:  g,
			Detail: "the replica has left this node",
		}
	}
	err := scanState(ctx, replicaProducer(n.Tenant(g).Share, m), func(saved *state.Reader) error {
		return saved.Visit(state.Visitor{Record: func(r state.Record) error {
			largest.Add(r)
			return ctx.Err()
		}})
	})
	return largest, err
}

// Excess returns a warning for each limit in l that the writes described by largest exceed. Each
// says which flag of the nodes to raise.
func (l RequestLimits) Excess(largest etcdfile.Largest) []string { return l.advice().Excess(largest) }

// BytesAdvice returns the second half of a warning about requests that are too large. needed is the
// size of such a request.
func (l RequestLimits) BytesAdvice(needed int64) string { return l.advice().BytesAdvice(needed) }

// TxnOpsAdvice returns the second half of a warning about transactions with too many operations.
func (l RequestLimits) TxnOpsAdvice() string { return l.advice().TxnOpsAdvice(0) }

func (l RequestLimits) advice() limitadvice.Limits {
	return limitadvice.Limits{Bytes: l.Bytes, TxnOps: l.TxnOps}
}
