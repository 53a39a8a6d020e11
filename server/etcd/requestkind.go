package etcd

import (
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"flotilla/internal/admin/status/diagnose"
	"flotilla/internal/format/etcdfield"
	"flotilla/internal/format/mvccwire"
)

// requestKind is the type of a method's request message, for the statistics about clients (package
// diagnose). Those statistics show which keys a request has touched, and whether it was a get, a
// list or a write.
//
// The message is not decoded as a whole. mvccwire.Fields walks over its protobuf fields, and the
// kind says which of them hold the keys. Package etcdfield has their numbers. Only those fields are
// read, so no value or password is recorded.
type requestKind uint8

const (
	otherKind requestKind = iota
	rangeKind
	putKind
	deleteKind
	txnKind
	watchKind
)

// kindOfMethod maps gRPC's full name of a method to its kind. kindOfOperation gives the kind of one
// operation of a transaction (a RequestOp). Its index is the number of the protobuf field that is
// set in the operation, which operationOf returns.
var (
	kindOfMethod = map[string]requestKind{
		pb.KV_Range_FullMethodName:       rangeKind,
		pb.KV_RangeStream_FullMethodName: rangeKind,
		pb.KV_Put_FullMethodName:         putKind,
		pb.KV_DeleteRange_FullMethodName: deleteKind,
		pb.KV_Txn_FullMethodName:         txnKind,
		pb.Watch_Watch_FullMethodName:    watchKind,
	}
	kindOfOperation = [...]requestKind{
		etcdfield.RequestOpRequestRange: rangeKind, etcdfield.RequestOpRequestPut: putKind,
		etcdfield.RequestOpRequestDeleteRange: deleteKind, etcdfield.RequestOpRequestTxn: txnKind,
	}
)

// classify fills in r, the record of a request, from the encoded request in message. It sets the
// range of keys, and sets one of the counters Other, Writes, Lists and Gets to 1. message may be
// malformed.
func (k requestKind) classify(message []byte, r *diagnose.Request) {
	var f footprint
	f.add(k, message, 0)
	r.Key, r.End = f.key, f.end
	switch {
	case k == otherKind:
		r.Other = 1
	case f.writes:
		r.Writes = 1
	case len(f.end) > 0:
		r.Lists = 1
	default:
		r.Gets = 1
	}
}

// footprint is the key or the range of keys that a request touches, and whether it writes. end is
// empty for a single key. A transaction can touch many, and its footprint is the first range among
// them, or the first key if it has no range.
type footprint struct {
	key, end []byte
	writes   bool
}

// add adds a request of kind k to the footprint. depth is the number of transactions in which the
// request is nested.
func (f *footprint) add(k requestKind, message []byte, depth int) {
	const noField = 0
	f.writes = f.writes || k == putKind || k == deleteKind
	switch k {
	case rangeKind:
		f.addRange(message, etcdfield.RangeRequestKey, etcdfield.RangeRequestRangeEnd)
	case putKind:
		f.addRange(message, etcdfield.PutRequestKey, noField)
	case deleteKind:
		f.addRange(message, etcdfield.DeleteRangeRequestKey, etcdfield.DeleteRangeRequestRangeEnd)
	case txnKind:
		for part := (mvccwire.Fields{Rest: message}); depth < maxDepth && part.Next(); {
			switch part.Number {
			case etcdfield.TxnRequestCompare:
				f.addRange(part.Bytes, etcdfield.CompareKey, etcdfield.CompareRangeEnd)
			case etcdfield.TxnRequestSuccess, etcdfield.TxnRequestFailure:
				field, request := operationOf(part.Bytes)
				f.add(kindOfOperation[field], request, depth+1)
			}
		}
	}
}

// addRange adds the key and the range end that message has in the fields with the given numbers.
func (f *footprint) addRange(message []byte, keyField, endField int) {
	var key, end []byte
	for field := (mvccwire.Fields{Rest: message}); field.Next(); {
		switch field.Number {
		case keyField:
			key = field.Bytes
		case endField:
			end = field.Bytes
		}
	}
	// Keep the first key, but let the first range replace a single key.
	if len(f.key) == 0 || (len(f.end) == 0 && len(end) > 0) {
		f.key, f.end = key, end
	}
}

// keysIn returns the number of keys in the encoded response to a Range or a Txn. If a Range has
// returned no keys, as with count_only, its field Count is used. Otherwise Count is ignored,
// because for a paginated read it includes the keys of all later pages.
func keysIn(op mvccwire.Op, response []byte) (keys int64) {
	var counted int64
	for f := (mvccwire.Fields{Rest: response}); f.Next(); {
		switch {
		case op == mvccwire.OpRange && f.Number == etcdfield.RangeResponseKvs:
			keys++
		case op == mvccwire.OpRange && f.Number == etcdfield.RangeResponseCount:
			counted = f.Int
		case op == mvccwire.OpTxn && f.Number == etcdfield.TxnResponseResponses:
			switch field, inner := operationOf(f.Bytes); field {
			case etcdfield.ResponseOpResponseRange:
				keys += keysIn(mvccwire.OpRange, inner)
			case etcdfield.ResponseOpResponseTxn:
				keys += keysIn(mvccwire.OpTxn, inner)
			}
		}
	}

	if keys == 0 {
		return counted
	}
	return keys
}
