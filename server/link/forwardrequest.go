package link

import (
	"encoding/binary"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"

	"flotilla/internal/format/etcdfield"
	"flotilla/internal/format/mvccwire"
)

// forwardedOp describes how the requests of one operation are forwarded to a source.
//
// The copy does not apply its clients' writes itself, but can forward them to the source. The
// source sees only the link's credentials, so the copy first checks the caller's rights. The
// source's response is then converted into the form in which the keyspace's own state machine
// answers, so that the etcd port treats both alike.
type forwardedOp struct {
	// method is etcd's gRPC method. It is empty for an operation that is not passed on unchanged,
	// but is forwarded by special code.
	method string
	// request is a nil pointer of the request's type.
	request proto.Message
	// repeatable is set if sending a request twice is harmless.
	repeatable bool
	// changesKeys is set if a request may change keys, and so create a revision.
	changesKeys bool
	// namesLease is set if a request may name a lease. The user's right to make it then depends on
	// the keys that are attached to that lease.
	namesLease bool
}

// forwardedOps lists the operations that are forwarded to the source. Those on alarms and users are
// missing on purpose. When the copy takes over, it stops the source's writes with an alarm (the
// fence), and no client may lift that alarm.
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
	// message is etcd's encoded request, which goes to the source. command is that message with the
	// op and the caller in front of it. That is the form in which the keyspace's state machine
	// takes requests, and the copy uses it to check the caller's rights.
	message, command []byte
	// hasUser says that the caller is one of the keyspace's users, and so may lack rights.
	hasUser bool
}

// readClientRequest decodes a command and encodes it again, without the fields that etcd does
// not know.
//
// The copy checks the caller's rights, but the source runs the request with the link's rights. So
// both must understand the bytes in exactly the same way. Protobuf allows many encodings of one
// message, such as one in which a field comes twice, and two decoders might disagree on those.
// Encoding the message again replaces any such encoding with the standard one.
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

// withoutHeader returns a response of the source without its header, which would reveal the
// source's cluster id, member and term. The header is the first field, if there is one.
// mvccwire.Fields iterates over the fields of an encoded message, and its Rest is what follows the
// current field.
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

// numberIn returns the value of an integer field in an encoded message, or 0 if the field
// is absent.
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

// opOfResponse maps the field numbers of etcd's ResponseOp to operations, for the operations that
// can change keys. It uses the constants for RequestOp, whose fields have the same numbers.
var opOfResponse = map[int]mvccwire.Op{
	etcdfield.RequestOpRequestPut:         mvccwire.OpPut,
	etcdfield.RequestOpRequestDeleteRange: mvccwire.OpDeleteRange,
	etcdfield.RequestOpRequestTxn:         mvccwire.OpTxn,
}
