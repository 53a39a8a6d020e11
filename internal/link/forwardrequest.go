package link

import (
	"encoding/binary"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"

	"flotilla/internal/format/etcdfield"
	"flotilla/mvcc/mvccwire"
)

// forwardedOp says how the requests of one operation go to the source.
type forwardedOp struct {
	method string
	// request is a nil pointer of the request's type.
	request proto.Message
	// repeatable says that sending a request twice is harmless.
	repeatable bool
	// changesKeys says that a request may make a revision.
	changesKeys bool
	// namesLease says that a user's right to the request may depend on the keys that a lease has.
	namesLease bool
}

// forwardedOps lists the operations that are forwarded to the source. Alarms and users are missing
// on purpose: no client may lift the fence, which is an alarm.
var forwardedOps = map[mvccwire.Op]forwardedOp{
	mvccwire.OpPut: {
		method:      pb.KV_Put_FullMethodName,
		request:     (*pb.PutRequest)(nil),
		changesKeys: true,
		namesLease:  true,
	},
	mvccwire.OpDeleteRange: {
		method:      pb.KV_DeleteRange_FullMethodName,
		request:     (*pb.DeleteRangeRequest)(nil),
		changesKeys: true,
	},
	mvccwire.OpTxn: {
		method:      pb.KV_Txn_FullMethodName,
		request:     (*pb.TxnRequest)(nil),
		changesKeys: true,
		namesLease:  true,
	},
	mvccwire.OpCompact:    {method: pb.KV_Compact_FullMethodName, request: (*pb.CompactionRequest)(nil)},
	mvccwire.OpLeaseGrant: {method: pb.Lease_LeaseGrant_FullMethodName, request: (*pb.LeaseGrantRequest)(nil)},
	mvccwire.OpLeaseRevoke: {
		method:      pb.Lease_LeaseRevoke_FullMethodName,
		request:     (*pb.LeaseRevokeRequest)(nil),
		changesKeys: true,
		namesLease:  true,
	},
	mvccwire.OpLeaseInfo: {
		method:     pb.Lease_LeaseTimeToLive_FullMethodName,
		request:    (*pb.LeaseTimeToLiveRequest)(nil),
		repeatable: true,
		namesLease: true,
	},
	mvccwire.OpLeaseRenew: {request: (*pb.LeaseKeepAliveRequest)(nil), repeatable: true},
	mvccwire.OpLeases:     {request: (*pb.LeaseLeasesRequest)(nil), repeatable: true},
}

// Forwards reports whether requests of op go to the source.
func Forwards(op mvccwire.Op) bool {
	_, found := forwardedOps[op]
	return found
}

// clientRequest is a client's request on its way to the source.
type clientRequest struct {
	forwardedOp
	op mvccwire.Op
	// message is etcd's request. command is the same with its op and its caller, as the copy
	// checks it.
	message, command []byte
	// hasUser says that the caller is one of the keyspace's users, and so may lack rights.
	hasUser bool
}

// readClientRequest decodes a command and encodes it again, without the fields that etcd does
// not know.
//
// The source runs the request with the link's rights, so it must read the bytes exactly as the copy
// did when it checked the caller's. Protobuf has many encodings of one message, such as a field
// that comes twice, and this leaves only the plain one.
func readClientRequest(command []byte) (q clientRequest, err error) {
	q.op = mvccwire.Op(command[0])
	q.forwardedOp = forwardedOps[q.op]
	caller, message, hasCaller := mvccwire.CutCaller(command[1:])
	// Decode into a new message of the operation's request type.
	decoded := q.request.ProtoReflect().New().Interface()
	if (proto.UnmarshalOptions{DiscardUnknown: true}).Unmarshal(message, decoded) != nil {
		return q, mvccwire.ErrMalformed
	}

	message, err = proto.Marshal(decoded)
	if err != nil {
		return q, mvccwire.ErrMalformed
	}
	if hasCaller {
		q.command = mvccwire.RequestAs(q.op, caller, message)
	} else {
		q.command = mvccwire.Request(q.op, message)
	}
	// The command ends with the message, so the two can share their memory.
	q.message = q.command[len(q.command)-len(message):]
	q.hasUser = caller.User != ""
	return q, nil
}

// withoutHeader returns a response of the source without its header, which has the source's cluster
// id, member and term.
func withoutHeader(response []byte) []byte {
	if f := (mvccwire.Fields{Rest: response}); f.Next() && f.Number == etcdfield.AnyResponseHeader {
		return f.Rest
	}
	return response
}

// machineAnswer returns a response as a keyspace's machine would give it: a zero byte for success,
// the revision in 8 bytes, and the response.
func machineAnswer(revision int64, response []byte) []byte {
	head := make([]byte, 1, mvccwire.AnswerHead+len(response))
	return append(binary.BigEndian.AppendUint64(head, uint64(revision)), response...)
}

// numberIn returns an integer field of a message, or 0.
func numberIn(message []byte, field int) (value int64) {
	for f := (mvccwire.Fields{Rest: message}); f.Next(); {
		if f.Number == field {
			value = f.Int
		}
	}
	return value
}

// madeRevision reports whether a request has created a revision, which it has if its response shows
// a put or a deleted key. Otherwise the revision in the response's header belongs to another write.
func madeRevision(op mvccwire.Op, response []byte) bool {
	switch op {
	case mvccwire.OpPut:
		return true
	case mvccwire.OpDeleteRange:
		return numberIn(response, etcdfield.DeleteRangeResponseDeleted) > 0
	case mvccwire.OpTxn:
		for f := (mvccwire.Fields{Rest: response}); f.Next(); {
			// Each of a transaction's responses is a ResponseOp. Its only field holds the response
			// to one operation, and the number of that field says which.
			part := mvccwire.Fields{Rest: f.Bytes}
			if f.Number == etcdfield.TxnResponseResponses &&
				part.Next() &&
				madeRevision(opOfResponse[part.Number], part.Bytes) {
				return true
			}
		}
	}
	return false
}

// opOfResponse maps the fields of etcd's ResponseOp that can show a change to their operations.
// These fields have the same numbers as those of RequestOp.
var opOfResponse = map[int]mvccwire.Op{
	etcdfield.RequestOpRequestPut:         mvccwire.OpPut,
	etcdfield.RequestOpRequestDeleteRange: mvccwire.OpDeleteRange,
	etcdfield.RequestOpRequestTxn:         mvccwire.OpTxn,
}
