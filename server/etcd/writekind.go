package etcd

import (
	"bytes"
	"slices"
	"strconv"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla/internal/format/mvccwire"
	"flotilla/server/internal/pace"
)

// This file tells which writes are about locks and leases, for a keyspace that is at its write
// rate. Most programs do not call the services Lock and Election, but write such keys themselves.

const (
	// maxLockBytes is the size of the largest write that is taken for that of a lock.
	maxLockBytes = 4 << 10
	// minLeaseDigits is the least number of hexadecimal digits that is taken for the id of a lease.
	// Of the ids that a server chooses, one in half a million has fewer.
	minLeaseDigits = 12
)

// writeKind says how a write waits for the write rate.
type writeKind uint8

const (
	// plainWrite is a small write of no other kind.
	plainWrite writeKind = iota
	// largeWrite pays in slices.
	largeWrite
	// leasedWrite puts a key with a lease, as Patroni does for its leader and kube-apiserver for
	// its address. It must wait too, because Kubernetes' events have leases, and come in floods.
	leasedWrite
	// lockWrite changes only keys like those of etcd's package concurrency, which are named
	// NAME/LEASE. It gives such a key a value only when it creates the key. It never waits.
	lockWrite
)

// kindOfWrite returns the kind of the request message of op, which counts as size bytes.
func kindOfWrite(op mvccwire.Op, message []byte, size int64) writeKind {
	if size > pace.SmallBytes {
		return largeWrite
	}
	conditions, puts, deletes := changesOf(op, message)
	isOtherPut := func(p *pb.PutRequest) bool {
		storesAgain := (len(p.Value) > 0 || p.IgnoreValue) && !requireAbsence(conditions, p.Key)
		return p.Lease == 0 || leaseInKey(p.Key) != p.Lease || storesAgain
	}
	isOtherDelete := func(d *pb.DeleteRangeRequest) bool { return len(d.RangeEnd) > 0 || leaseInKey(d.Key) == 0 }
	hasLease := func(p *pb.PutRequest) bool { return p.Lease != 0 || p.IgnoreLease }

	// Package concurrency puts its key in a transaction, and changes one key at a time.
	mayBeLock := op != mvccwire.OpPut && size <= maxLockBytes && len(puts)+len(deletes) == 1
	switch {
	case mayBeLock && !slices.ContainsFunc(puts, isOtherPut) && !slices.ContainsFunc(deletes, isOtherDelete):
		return lockWrite
	case slices.ContainsFunc(puts, hasLease):
		return leasedWrite
	}
	return plainWrite
}

// requireAbsence reports whether one of the conditions is that key does not exist.
func requireAbsence(conditions []*pb.Compare, key []byte) bool {
	return slices.ContainsFunc(conditions, func(c *pb.Compare) bool {
		isAbsent := c.Target == pb.Compare_CREATE && c.Result == pb.Compare_EQUAL && c.GetCreateRevision() == 0
		return isAbsent && bytes.Equal(c.Key, key)
	})
}

// changesOf returns the outermost conditions of a request, and the puts and deletes in all of its
// branches. The request has passed mvcc.Check.
func changesOf(
	op mvccwire.Op,
	message []byte,
) (conditions []*pb.Compare, puts []*pb.PutRequest, deletes []*pb.DeleteRangeRequest) {
	var put pb.PutRequest
	var del pb.DeleteRangeRequest
	var txn pb.TxnRequest
	switch {
	case op == mvccwire.OpPut && decode(message, &put) == nil:
		return nil, []*pb.PutRequest{&put}, nil
	case op == mvccwire.OpDeleteRange && decode(message, &del) == nil:
		return nil, nil, []*pb.DeleteRangeRequest{&del}
	case op != mvccwire.OpTxn || decode(message, &txn) != nil:
		return nil, nil, nil
	}

	ops := slices.Concat(txn.Success, txn.Failure)
	for i := 0; i < len(ops); i++ {
		switch r := ops[i].Request.(type) {
		case *pb.RequestOp_RequestPut:
			puts = append(puts, r.RequestPut)
		case *pb.RequestOp_RequestDeleteRange:
			deletes = append(deletes, r.RequestDeleteRange)
		case *pb.RequestOp_RequestTxn:
			ops = append(ops, r.RequestTxn.Success...)
			ops = append(ops, r.RequestTxn.Failure...)
		}
	}
	return txn.Compare, puts, deletes
}

// leaseInKey returns the lease that ends a key of the form NAME/LEASE, or 0.
func leaseInKey(key []byte) int64 {
	digits := key[bytes.LastIndexByte(key, '/')+1:]
	lease, err := strconv.ParseInt(string(digits), 16, 64)
	if err != nil || len(digits) < minLeaseDigits {
		return 0
	}
	return lease
}
