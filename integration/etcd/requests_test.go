package etcd

import (
	"bytes"
	"math"
	"math/rand/v2"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// requests generates random requests, valid and invalid, over so few keys, values and leases that
// they often collide.
type requests struct {
	*rand.Rand
	release             release // of the etcd that gets the requests
	revision, compacted int64   // of the store
	// noEmptyRanges leaves out ranges that end at or before their first key. Whether etcd permits
	// one to a user depends on how the user's rights are cut into permissions. A keyspace asks for
	// the right to that key.
	noEmptyRanges bool
	noSpace       bool // the alarm NOSPACE is raised
}

// keys are twelve, because etcd's sort keeps ties in the order of their keys only up to
// that number.
var keys = []string{
	"\x00", "a", "a\x00", "a\x00\x00", "a\x00\x01", "a/1", "a/2", "a\xff", "b", "b/1", "\xff", "\xff\xff",
}

func oneOf[T any](r *requests, choices ...T) T { return choices[r.IntN(len(choices))] }

// oneIn is true once in n times.
func (r *requests) oneIn(n int) bool { return r.IntN(n) == 0 }

// rarely returns v once in n times, else zero.
func rarely[T any](r *requests, n int, v T) (zero T) {
	if r.oneIn(n) {
		return v
	}
	return zero
}

// enum returns one of n values, and rarely one that does not exist.
func (r *requests) enum(n int32) int32 {
	if r.oneIn(80) {
		return oneOf(r, n, -1, 99)
	}
	return r.Int32N(n)
}

func (r *requests) key() []byte {
	if r.oneIn(120) {
		return nil
	}
	return []byte(oneOf(r, keys...))
}

func (r *requests) span() (key, end []byte) {
	key, end = r.key(), r.key()
	switch r.IntN(8) {
	case 0, 1, 2:
		return key, nil
	case 3:
		return key, []byte{0}
	case 4:
		return []byte{0}, []byte{0}
	}
	if r.noEmptyRanges && bytes.Equal(key, end) {
		return key, nil
	}
	if bytes.Compare(key, end) > 0 && (r.noEmptyRanges || !r.oneIn(5)) {
		return end, key
	}
	return key, end
}

func (r *requests) value() []byte {
	if r.oneIn(30) {
		return bytes.Repeat([]byte{byte(r.Uint32())}, oneOf(r, 127, 128, 5000, 17000))
	}
	return []byte(oneOf(r, "", "x", "xx", "y", "z", "\x00", "\xff"))
}

func (r *requests) lease() int64 { return oneOf[int64](r, 1, 2, 300, math.MaxInt64, -7) }

// someRevision is mostly one that the store has, else one at or beyond an edge.
func (r *requests) someRevision() int64 {
	switch r.IntN(4) {
	case 0:
		return oneOf(r, -1, 0, 1, r.compacted-1, r.compacted, r.compacted+1, r.revision, r.revision+1, r.revision+2)
	case 1:
		return r.revision - r.Int64N(8)
	}
	return r.compacted + r.Int64N(r.revision-r.compacted+1)
}

func (r *requests) plainRange() *pb.RangeRequest {
	q := &pb.RangeRequest{
		Limit:        rarely(r, 2, oneOf[int64](r, 1, 1, 2, 3, 5, 11, -1, math.MaxInt64)),
		Revision:     rarely(r, 3, r.someRevision()),
		Serializable: r.oneIn(4),
		KeysOnly:     r.oneIn(5),
		CountOnly:    r.oneIn(8),
	}
	q.Key, q.RangeEnd = r.span()
	return q
}

func (r *requests) anyRange() *pb.RangeRequest {
	q := r.plainRange()
	if r.oneIn(2) {
		q.SortOrder = pb.RangeRequest_SortOrder(r.sortOption(3))
		q.SortTarget = pb.RangeRequest_SortTarget(r.sortOption(5))
	}
	for _, bound := range []*int64{&q.MinModRevision, &q.MaxModRevision, &q.MinCreateRevision, &q.MaxCreateRevision} {
		*bound = rarely(r, 9, r.someRevision())
	}
	return q
}

func (r *requests) put() *pb.PutRequest {
	q := &pb.PutRequest{Key: r.key(), PrevKv: r.oneIn(2), IgnoreValue: r.oneIn(12), IgnoreLease: r.oneIn(12)}
	if !q.IgnoreValue || r.oneIn(8) {
		q.Value = r.value()
	}
	if !q.IgnoreLease || r.oneIn(3) {
		q.Lease = rarely(r, 4, r.lease())
	}
	return q
}

func (r *requests) deleteRange() *pb.DeleteRangeRequest {
	q := &pb.DeleteRangeRequest{Key: r.key(), PrevKv: r.oneIn(2)}
	if r.oneIn(2) {
		q.Key, q.RangeEnd = r.span()
	}
	return q
}

func (r *requests) compare() *pb.Compare {
	c := &pb.Compare{Result: pb.Compare_CompareResult(r.enum(4)), Target: pb.Compare_CompareTarget(r.enum(5))}
	c.Key, c.RangeEnd = r.span()
	operand := c.Target
	if r.oneIn(12) { // one of another target, or none
		operand = pb.Compare_CompareTarget(r.IntN(6))
	}

	switch operand {
	case pb.Compare_VERSION:
		c.TargetUnion = &pb.Compare_Version{Version: r.Int64N(5) - 1}
	case pb.Compare_CREATE:
		c.TargetUnion = &pb.Compare_CreateRevision{CreateRevision: rarely(r, 2, r.someRevision())}
	case pb.Compare_MOD:
		c.TargetUnion = &pb.Compare_ModRevision{ModRevision: rarely(r, 2, r.someRevision())}
	case pb.Compare_VALUE:
		c.TargetUnion = &pb.Compare_Value{Value: r.value()}
	case pb.Compare_LEASE:
		c.TargetUnion = &pb.Compare_Lease{Lease: rarely(r, 2, r.lease())}
	}
	return c
}

func (r *requests) txn(depth int) *pb.TxnRequest {
	q := &pb.TxnRequest{Success: r.ops(depth), Failure: r.ops(depth)}
	for range r.IntN(3) {
		q.Compare = append(q.Compare, r.compare())
	}
	if r.oneIn(60) { // around the limit of 128, which nested transactions share
		for range 123 + r.IntN(7) {
			q.Compare = append(q.Compare, &pb.Compare{Key: []byte("a")})
		}
	}
	if crashesEtcd(q) || r.differsAtRelease(q) {
		return r.txn(depth)
	}
	return q
}

func (r *requests) ops(depth int) (ops []*pb.RequestOp) {
	for range r.IntN(3 + depth) {
		op := &pb.RequestOp{}
		switch n := r.IntN(200); {
		case n == 0: // empty
		case n < 80:
			op.Request = &pb.RequestOp_RequestPut{RequestPut: r.put()}
		case n < 105:
			op.Request = &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: r.deleteRange()}
		case n < 135 && depth > 0:
			op.Request = &pb.RequestOp_RequestTxn{RequestTxn: r.txn(depth - 1)}
		default:
			op.Request = &pb.RequestOp_RequestRange{RequestRange: r.anyRange()}
		}
		ops = append(ops, op)
	}
	return ops
}

// crashesEtcd reports whether q may delete a key and then put it with ignore_value or ignore_lease.
// If the delete's range is open, etcd misses the overlap and panics in the middle of the write. A
// keyspace refuses the transaction.
func crashesEtcd(q *pb.TxnRequest) bool {
	return slices.ContainsFunc(putsAfterDelete(q), func(p *pb.PutRequest) bool {
		return p.IgnoreValue || p.IgnoreLease
	})
}

// putsAfterDelete returns the puts of q that follow a delete, in any branch.
func putsAfterDelete(q *pb.TxnRequest) (puts []*pb.PutRequest) {
	var deletes bool
	for _, op := range allOps(q) {
		deletes = deletes || op.GetRequestDeleteRange() != nil
		if put := op.GetRequestPut(); deletes && put != nil {
			puts = append(puts, put)
		}
	}
	return puts
}

// grant asks for a lease that outlives the test.
func (r *requests) grant() *pb.LeaseGrantRequest {
	return &pb.LeaseGrantRequest{
		ID:  r.lease(),
		TTL: oneOf[int64](r, 100_000, 200_000, 300_000, 9_000_000_000, 9_000_000_001),
	}
}

func (r *requests) watch() *pb.WatchCreateRequest {
	q := &pb.WatchCreateRequest{
		StartRevision: r.watchStart(), WatchId: rarely(r, 3, r.Int64N(12)),
		PrevKv: r.oneIn(2), Fragment: r.oneIn(4), ProgressNotify: r.oneIn(4),
	}
	q.Key, q.RangeEnd = r.span()
	for r.oneIn(4) {
		q.Filters = append(q.Filters, pb.WatchCreateRequest_FilterType(r.enum(2)))
	}
	return q
}
