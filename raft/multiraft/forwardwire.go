package multiraft

import (
	"bytes"

	"flotilla/internal/util/pipeline"
	"flotilla/raft/wire"
)

// operation says what a request asks for.
//
// A request that this node cannot serve, such as a proposal at a follower, is forwarded to
// another node:
//  1. The sender encodes it as a forwardRequest, and passes it to the transport (Engine.forward).
//  2. The receiver serves it as if it were its own, but never forwards it again (HandleForward).
//     Most proposals take a cheaper way that needs no goroutine (StartForward).
//  3. The reply has an index, a term and a value.
//
// The numbers up to maxForwardOp are therefore part of the wire format. In the comments below,
// square brackets stand for an encoded array.
type operation uint8

const (
	opPropose operation = 1 // data is a command; reply [index, term, value]
	// For opQuery, data is a request, and the reply is [applied index, term, answer]. An error of
	// the machine has a reply of its own (machineerror.go).
	opQuery      operation = 2
	opQueryStale operation = 3 // as opQuery
	opChange     operation = 4 // data is a change of members; reply [index, term, nil]
	opTransfer   operation = 5 // data is [the new leader]; reply [0, 0, nil]
	opWithdraw   operation = 6 // the tag names a command (withdrawal.go); reply as opChange
	// These two are asked in remote.go. For opLocate, the tag has only the term in which the origin
	// has failed, or 0, and the reply is [a committed index, term, [leader]]. For opOutcome, the
	// tag names a command, and data is [its minIndex]. The reply is that of opPropose, or
	// neverAppliedReply.
	opLocate  operation = 7
	opOutcome operation = 8
	// opQueryExact is opQuery, except that the reply has the index and the term of the last entry
	// that the answer reflects (exactquery.go). A node before 0.11 refuses it.
	opQueryExact operation = 9

	maxForwardOp = opQueryExact

	// These are never forwarded, so their numbers may change.
	opBarrier = maxForwardOp + 1
	opWait    = maxForwardOp + 2
	// These are the reads with which a proposal outlasts its leader (failover.go). opCatchUp is a
	// linearizable read without a query. opAwaitLeader ends sooner: when a leader has confirmed the
	// read, or a new leader is known.
	opCatchUp     = maxForwardOp + 3
	opAwaitLeader = maxForwardOp + 4
)

func (op operation) isQuery() bool { return op == opQuery || op == opQueryStale || op == opQueryExact }

// forwardRequest is a request on its way to another node. It is encoded in the shortest of these
// forms that holds its fields.
//
//	[group, op, data]
//	[group, op, data, tag.id, tag.term]
//	[group, op, data, tag.id, tag.term, place.Run, place.Number, place.After]
type forwardRequest struct {
	group wire.GroupID
	op    operation
	data  []byte
	tag   tag
	place pipeline.Place
	// admitted says that the request, or the command that it is about, has its bytes counted
	// already. So it is not refused in a full node. The field is not sent.
	admitted bool
}

// These are the lengths of the three forms of a forwardRequest.
const (
	plainFields  = 3
	taggedFields = 5
	placedFields = 8
)

// maxForwardHeader is the most bytes that the encoding of a forwardRequest adds to its data.
const maxForwardHeader = 64

func (r *forwardRequest) append(dst []byte) []byte {
	fields := plainFields
	switch {
	case r.place != pipeline.Place{}:
		fields = placedFields
	case r.tag != tag{}:
		fields = taggedFields
	}

	dst = wire.AppendArray(dst, fields)
	dst = wire.AppendUint(dst, uint64(r.group))
	dst = wire.AppendUint(dst, uint64(r.op))
	dst = appendCommand(dst, r.data)
	if fields >= taggedFields {
		dst = wire.AppendUint(dst, r.tag.id)
		dst = wire.AppendUint(dst, uint64(r.tag.term))
	}
	if fields == placedFields {
		dst = wire.AppendUint(dst, r.place.Run)
		dst = wire.AppendUint(dst, r.place.Number)
		dst = wire.AppendUint(dst, r.place.After)
	}
	return dst
}

func appendNode(dst []byte, id wire.NodeID) []byte {
	return wire.AppendUint(wire.AppendArray(dst, 1), uint64(id))
}

// readLeader returns the node in the reply to opLocate, or NoNode if value names none.
func readLeader(value []byte) wire.NodeID {
	r := wire.NewReader(value)
	r.Array(1)
	id := wire.NodeID(r.UintMax(uint64(wire.MaxNodeID)))
	if r.Done() != nil {
		return wire.NoNode
	}
	return id
}

func appendMinIndex(dst []byte, minIndex wire.Index) []byte {
	return wire.AppendUint(wire.AppendArray(dst, 1), uint64(minIndex))
}

// leadershipQuestion asks a node to transfer the leadership to itself. A leader accepts that and
// changes nothing, and any other node refuses it.
func leadershipQuestion(id wire.GroupID, node wire.NodeID) forwardRequest {
	return forwardRequest{group: id, op: opTransfer, data: appendNode(nil, node)}
}

// neverAppliedReply says that a command is not in the log, and never will be. No result has the
// index 0. The value keeps an empty reply from being taken for this one, which lets the origin
// propose the command again.
func neverAppliedReply() Result { return Result{Value: []byte("never")} }

func isNeverApplied(reply Result) bool {
	return reply.Index == 0 && bytes.Equal(reply.Value, neverAppliedReply().Value)
}

// readData fills r from the data of a forwardRequest.
func (r *request) readData(data []byte) error {
	in := wire.NewReader(data)
	switch r.op {
	case opChange:
		r.change = new(wire.ReadChangeSet(in))
	case opTransfer:
		in.Array(1)
		r.target = wire.NodeID(in.UintMax(uint64(wire.MaxNodeID)))
	case opOutcome:
		in.Array(1)
		r.index = wire.Index(in.UintMax(wire.MaxNumber))
	case opLocate:
	default:
		r.data = data
		return nil
	}
	if err := in.Done(); err != nil {
		return &wire.Error{Code: wire.CodeBadRequest, Group: r.group, Cause: err}
	}
	return nil
}

// readForwardRequest decodes what a peer sent. Data aliases b.
func readForwardRequest(b []byte) (forwardRequest, error) {
	r := wire.NewReader(b)
	fields := r.ArrayLen(placedFields)
	if r.Err() == nil && fields != plainFields && fields != taggedFields && fields != placedFields {
		r.Fail("forward fields", wire.ErrInvalid)
	}
	req := forwardRequest{
		group: wire.GroupID(r.UintMax(wire.MaxNumber)),
		op:    operation(r.UintMax(uint64(maxForwardOp))),
		data:  r.Bytes(),
	}
	if fields >= taggedFields {
		req.tag = tag{id: r.Uint(), term: wire.Term(r.UintMax(wire.MaxNumber))}
	}
	if fields == placedFields {
		req.place = pipeline.Place{Run: r.Uint(), Number: r.Uint(), After: r.Uint()}
	}

	withdrawsNothing := req.op == opWithdraw && req.tag.id == 0
	asksForNothing := req.op == opOutcome && !isRemoteID(req.tag.id)
	if r.Err() == nil && (req.op == 0 || withdrawsNothing || asksForNothing) {
		r.Fail("forward op", wire.ErrInvalid)
	}
	if r.Err() == nil && len(req.data) > maxForwardBytes {
		r.Fail("forward data", wire.ErrLimit)
	}
	return req, r.Done()
}

// ForwardedTo returns the group to which an encoded forwarded request is addressed. If the request
// is malformed, the result is arbitrary.
func ForwardedTo(request []byte) wire.GroupID {
	req, _ := readForwardRequest(request)
	return req.group
}

// IsForwardedWrite reports whether the reply to an encoded forwarded request is the result of a
// command. It is exported for flotilla's own packages.
func IsForwardedWrite(request []byte) bool {
	req, _ := readForwardRequest(request)
	return req.op == opPropose || req.op == opOutcome
}

// IsForwardedToMachine reports whether an encoded forwarded request is a command or a query. It is
// exported for flotilla's own packages.
func IsForwardedToMachine(request []byte) bool {
	req, _ := readForwardRequest(request)
	return req.op == opPropose || req.op.isQuery()
}

// appendForwardReply appends [index, term, value].
func appendForwardReply(dst []byte, res Result) []byte {
	dst = wire.AppendArray(dst, 3)
	dst = wire.AppendUint(dst, uint64(res.Index))
	dst = wire.AppendUint(dst, uint64(res.Term))
	return wire.AppendBytes(dst, res.Value)
}

// readForwardReply decodes what the peer answered. Value aliases b.
func readForwardReply(b []byte) (Result, error) {
	r := wire.NewReader(b)
	r.Array(3)
	res := Result{
		Index: wire.Index(r.UintMax(wire.MaxNumber)),
		Term:  wire.Term(r.UintMax(wire.MaxNumber)),
		Value: r.Bytes(),
	}
	return res, r.Done()
}
