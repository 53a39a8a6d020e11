package link

import (
	"encoding/binary"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"

	"flotilla/internal/format/etcdfield"
	"flotilla/mvcc/mvccwire"
)

// forwardedOp says how the requests of one operation go to the source.
//
// A keyspace that follows a source, such as an etcd cluster, is a copy of it. The copy does not
// apply its clients' writes itself, but can forward them to the source. The source sees only the
// link's credentials, so the copy first checks the caller's rights. The source's response is then
// converted into the form in which the keyspace's own state machine answers, so that the etcd port
// treats both alike.
type forwardedOp struct {
	// method is etcd's gRPC method. It is empty for an operation that is not passed on as it is,
	// but has code of its own.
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

// forwardedOps lists the operations that are forwarded to the source. Those on alarms and users are
// missing on purpose. The link stops the source's writes with an alarm (the fence) when the copy
// takes over, and no client may lift that alarm.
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
	// message is etcd's encoded request, which goes to the source. command is the same message
	// after its op and its caller, which is the form in which the copy checks the caller's rights.
	message, command []byte
	// hasUser says that the caller is one of the keyspace's users, and so may lack rights.
	hasUser bool
}

// readClientRequest decodes a command and encodes it again, without the fields that etcd does
// not know.
//
// The copy checks the caller's rights, but the source runs the request with the link's rights. So
// both must understand the bytes in exactly the same way. Protobuf has many encodings of one
// message, such as with a field that comes twice, and two decoders might disagree on those.
// Encoding the message again leaves only the plain one.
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
