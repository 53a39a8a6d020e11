package multiraft

import (
	"context"
	"errors"
	"sync"

	"flotilla/internal/util/budget"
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
	// For opQuery, data is a request, and the reply is [applied index, term, answer]. Version 0.2
	// sends 0 for both numbers. An error of the machine has a reply of its own (machineerror.go).
	opQuery      operation = 2
	opQueryStale operation = 3 // as opQuery
	opChange     operation = 4 // data is a change of members; reply [index, term, nil]
	opTransfer   operation = 5 // data is [the new leader]; reply [0, 0, nil]
	opWithdraw   operation = 6 // the tag names a command (withdrawal.go); reply as opChange

	maxForwardOp = opWithdraw

	// These are never forwarded, so their numbers may change.
	opBarrier = maxForwardOp + 1
	opWait    = maxForwardOp + 2
	// These are the reads with which a proposal outlasts its leader (failover.go). opCatchUp is a
	// linearizable read without a query. opAwaitLeader ends sooner: when a leader has confirmed the
	// read, or a new leader is known.
	opCatchUp     = maxForwardOp + 3
	opAwaitLeader = maxForwardOp + 4
)

func (op operation) isQuery() bool { return op == opQuery || op == opQueryStale }

// forwardRequest is a request on its way to another node. It is encoded in the shortest of these
// forms that holds its fields. Version 0.5 reads only the first.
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

// forwardRequest returns what is to be sent to the node r.forwardTo. For a command it opens a
// claim, for which memory pays unless it is nil.
//
// A tag needs the term of that leader. If the local replica does not know it, the command rather
// waits until it does, and ready is false. Only if it cannot wait does it go without a tag.
func (r *request) forwardRequest(memory *budget.Reservation) (req forwardRequest, ready bool) {
	if r.stage == withdrawing {
		return forwardRequest{group: r.group, op: opWithdraw, tag: r.claim.tag}, true
	}

	req = forwardRequest{group: r.group, op: r.op, data: r.data}
	switch v := r.g.view.Load(); {
	case !r.survivesLeader():
	case v.leader == r.forwardTo:
		r.term = v.term
		r.claim = r.g.e.claims.add(r.g, v.tenure, memory)
		req.tag = r.claim.tag
	case r.handleRefusal(r.g.errorf(wire.CodeNoLeader, "the leader is changing")):
		return req, false
	}

	switch r.op {
	case opChange:
		req.data = wire.AppendChangeSet(nil, r.change)
	case opTransfer:
		req.data = appendTransfer(nil, r.target)
	}
	return req, true
}

func appendTransfer(dst []byte, to wire.NodeID) []byte {
	return wire.AppendUint(wire.AppendArray(dst, 1), uint64(to))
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
	if r.Err() == nil && (req.op == 0 || withdrawsNothing) {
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

// ProposeAt is like Propose, but sends the command to the node to. If that node does not lead the
// group, it refuses and does not forward again.
func (e *Engine) ProposeAt(ctx context.Context, to wire.NodeID, id wire.GroupID, data []byte) (Result, error) {
	req := forwardRequest{group: id, op: opPropose, data: data}
	if e.usesTags() {
		req.place = pipeline.From(ctx).Place()
	}
	return e.forward(ctx, e.ctx, to, req)
}

// QueryAt is like Query, but the machine on the node to answers. That node must hold a replica.
func (e *Engine) QueryAt(ctx context.Context, to wire.NodeID, id wire.GroupID, request []byte) ([]byte, error) {
	res, err := e.ReadAt(ctx, to, id, request, false)
	return res.Value, err
}

// QueryStaleAt is like QueryStale, but the machine on the node to answers. That node refuses if its
// replica is out of service, is still replaying its log, or is stuck and could not answer.
func (e *Engine) QueryStaleAt(ctx context.Context, to wire.NodeID, id wire.GroupID, request []byte) ([]byte, error) {
	res, err := e.ReadAt(ctx, to, id, request, true)
	return res.Value, err
}

// ReadAt is QueryAt, or QueryStaleAt if stale is set. It also reports the progress of the replica
// that has answered: the result has that replica's term, and an index that it had applied. A stale
// answer reflects all entries up to that index. A node of version 0.2 reports 0 for both numbers.
func (e *Engine) ReadAt(
	ctx context.Context,
	to wire.NodeID,
	id wire.GroupID,
	request []byte,
	stale bool,
) (Result, error) {
	req := forwardRequest{group: id, op: opQuery, data: request}
	if stale {
		req.op = opQueryStale
	}
	res, err := e.forward(ctx, e.ctx, to, req)
	return res, unknownAsUnreachable(err)
}

// LeadsAt returns nil if node at considers itself the leader of group id. If it knows another
// leader, the error names that one.
func (e *Engine) LeadsAt(ctx context.Context, at wire.NodeID, id wire.GroupID) error {
	// Ask the node to transfer the leadership to itself. A leader accepts that and changes nothing,
	// and any other node refuses it.
	return unknownAsUnreachable(e.TransferLeaderAt(ctx, at, id, at))
}

// unknownAsUnreachable turns CodeUnknownOutcome into CodeUnreachable. It is for a request that
// changes nothing, and so cannot have had an unknown effect.
func unknownAsUnreachable(err error) error {
	if w, ok := errors.AsType[*wire.Error](err); ok && w.Code == wire.CodeUnknownOutcome {
		c := *w
		c.Code = wire.CodeUnreachable
		return &c
	}
	return err
}

// forward sends req to another node and returns its answer. It gives up when either context ends.
// ctx is the caller's context. until is the engine's context, or one that ends sooner.
func (e *Engine) forward(ctx, until context.Context, to wire.NodeID, req forwardRequest) (Result, error) {
	encoded, err := e.beginForward(&req)
	if err != nil {
		return Result{}, e.countFailure(err)
	}
	defer e.bytes.Add(-req.cost())
	reply, err := e.sendForward(ctx, until, to, encoded)
	if err == nil && req.op.isQuery() {
		if failure := readMachineError(reply); failure != nil {
			return Result{}, failure
		}
	}
	return e.endForward(req.group, reply, err)
}

// untilForwarder is a Transport with a variant of Forward that watches two contexts. That is much
// cheaper than deriving one context from both.
type untilForwarder interface {
	ForwardUntil(ctx, until context.Context, to wire.NodeID, request []byte) ([]byte, error)
}

// sendForward calls Transport.Forward, and makes it give up when either ctx or until ends.
func (e *Engine) sendForward(ctx, until context.Context, to wire.NodeID, request []byte) ([]byte, error) {
	if t, ok := e.cfg.Transport.(untilForwarder); ok {
		return t.ForwardUntil(ctx, until, to, request)
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	stopWatching := context.AfterFunc(until, func() { cancel(context.Cause(until)) })
	defer stopWatching()
	return e.cfg.Transport.Forward(ctx, to, request)
}

// cost is the number of bytes that the request reserves while it is in progress.
func (r *forwardRequest) cost() int64 { return int64(len(r.data) + commandOverhead) }

// beginForward encodes req and adds its cost to e.bytes, the memory that all requests of this node
// have reserved. The caller subtracts the cost when the forward has ended.
func (e *Engine) beginForward(req *forwardRequest) ([]byte, error) {
	limit := LargestCommand // without a replica here, only the receiver knows the limit
	if g := e.lookup(req.group); g != nil {
		limit = int(g.maxCommand)
	}
	if req.op == opPropose && len(req.data) > limit {
		return nil, &wire.Error{Code: wire.CodeTooLarge, Group: req.group}
	}
	if e.closing.Load() {
		return nil, &wire.Error{Code: wire.CodeStopped, Group: req.group}
	}
	if e.bytes.Add(req.cost()) > e.nodeCapacity() {
		e.bytes.Add(-req.cost())
		return nil, &wire.Error{Code: wire.CodeOverloaded, Group: req.group}
	}
	e.stats.forwarded.Add(1)
	return req.append(make([]byte, 0, len(req.data)+maxForwardHeader)), nil
}

// endForward turns the transport's reply or error into the outcome of a forwarded request.
func (e *Engine) endForward(id wire.GroupID, reply []byte, err error) (Result, error) {
	if err != nil {
		failure := toWireError(id, err, wire.CodeUnknownOutcome)
		// The transport knows nothing of groups, and may return the same error value for many
		// requests. So set the group in a copy.
		if failure.Group != id {
			named := *failure
			named.Group, failure = id, &named
		}
		return Result{}, e.countFailure(failure)
	}

	res, err := readForwardReply(reply)
	if err != nil {
		return Result{}, e.countFailure(&wire.Error{
			Code:  wire.CodeUnknownOutcome,
			Group: id,
			Cause: err,
		})
	}
	return res, nil
}

// HandleForward serves a request that another node forwarded. It never forwards again: if the
// request needs the leader and that is another node, it returns CodeNotLeader with the leader's id.
// The transport bounds how many calls run at once.
func (e *Engine) HandleForward(origin context.Context, from wire.NodeID, request []byte) ([]byte, error) {
	r, err := e.decodeForwarded(from, request)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(origin, forwardTimeout)
	defer cancel()

	gate, err := r.awaitPlace(ctx)
	if err != nil {
		return nil, e.countFailure(err)
	}
	r.begin(e, context.Cause(ctx))
	gate.Exit()
	if r.read != nil {
		r.read.origin = origin
	}
	return r.reply(r.wait(ctx))
}

// keepsPlace reports whether r, a peer's request, must be queued in the order of its pipeline. A
// node that does not lead is going to refuse it anyway.
func (r *request) keepsPlace() bool {
	return r.place != pipeline.Place{} && r.g.view.Load().leader == r.g.e.cfg.Self
}

// awaitPlace waits until the commands before r in its pipeline have been queued. The caller queues
// r, and then exits the gate, which is nil if r need not keep a place.
func (r *request) awaitPlace(ctx context.Context) (*pipeline.Gate, error) {
	if !r.keepsPlace() {
		return nil, nil
	}
	e := r.g.e
	gate, err := e.sequencer.Enter(ctx, uint64(r.group), r.place, e.cfg.ElectionTimeout)
	switch {
	case errors.Is(err, pipeline.ErrOvertaken):
		return nil, r.g.errorf(wire.CodeNotApplied, "%v", err)
	case err != nil:
		return nil, &wire.Error{Code: wire.CodeTimeout, Group: r.group, Cause: err}
	}
	return gate, nil
}

// decodeForwarded decodes the request of another node and finds its group.
func (e *Engine) decodeForwarded(from wire.NodeID, encoded []byte) (request, error) {
	req, err := readForwardRequest(encoded)
	if err != nil {
		return request{}, e.countFailure(&wire.Error{
			Code:   wire.CodeBadRequest,
			Cause:  err,
			Detail: "forwarded by node " + from.String(),
		})
	}

	g, err := e.group(req.group)
	if err != nil {
		return request{}, err
	}
	if refusal := g.refuseForwarded(req.op); refusal != nil {
		return request{}, e.countFailure(refusal)
	}

	r := request{
		group:    g.id,
		g:        g,
		op:       req.op,
		fromPeer: true,
		tag:      req.tag,
		place:    req.place,
		applied:  wire.Index(g.applied.Load()),
	}
	err = r.readData(req.data)
	return r, err
}

// refuseForwarded returns why g cannot serve another node's request for op now, or nil if it can.
func (g *group) refuseForwarded(op operation) *wire.Error {
	self := g.e.cfg.Self
	// Refuse commands and queries while requests pile up behind a stuck machine, one whose call
	// does not return. They would use up the transport's capacity, which all groups share.
	needsMachine := op != opTransfer && op != opChange
	if needsMachine && g.isBackedUp() {
		return g.errorf(wire.CodeOverloaded, "the state machine on node %d is stuck: try later", self)
	}
	if op != opQueryStale {
		return nil
	}

	// Refuse a stale read while the replica is still replaying its log, because its state may be
	// older than one that clients have seen. Also refuse it if it would wait for a stuck machine.
	condition := g.condition()
	queriesConcurrently := g.readers != nil
	if condition == Replaying || (condition == Stuck && !queriesConcurrently) {
		return g.errorf(wire.CodeUnreachable, "the replica on node %d is %v", self, condition)
	}
	return nil
}

// reply returns the outcome of r in the form that travels back to the node that forwarded it.
func (r *request) reply(res Result, err error) ([]byte, error) {
	if err != nil {
		// All errors of the engine have a code, so one without is the machine's. The upgrade level
		// that allows tags also allows its reply. Of a machine's error that wraps a *wire.Error,
		// only that is sent, so that the caller gets its code.
		if r.op.isQuery() && wire.CodeOf(err) == 0 && r.g.e.usesTags() {
			return appendMachineError(nil, err), nil
		}
		return nil, r.g.toWireError(err)
	}
	switch r.op {
	case opQuery:
		res.Index, res.Term = wire.Index(r.g.applied.Load()), r.g.view.Load().term
	case opQueryStale:
		// r.applied was read before the query, so the answer is at least that new.
		res.Index, res.Term = r.applied, r.g.view.Load().term
	}
	// The 32 extra bytes are room for the index, the term and the headers.
	return appendForwardReply(make([]byte, 0, len(res.Value)+32), res), nil
}

// toWireError returns err as a *wire.Error. Any other error is wrapped with code.
func toWireError(id wire.GroupID, err error, code wire.Code) *wire.Error {
	if w, ok := errors.AsType[*wire.Error](err); ok {
		return w
	}
	return &wire.Error{Code: code, Group: id, Detail: err.Error(), Cause: err}
}

// toWireError returns err as a *wire.Error. Any other error is wrapped as an internal error of g.
func (g *group) toWireError(err error) *wire.Error {
	return toWireError(g.id, err, wire.CodeInternal)
}

// forwardedProposal is a proposal that another node forwarded, served by StartForward. No goroutine
// waits for it. The goroutine that learns its outcome calls done.
//
// handleResponse and cancel may race. r.local is non-nil while the proposal waits in this node, and
// is cleared when r has its outcome. Both check it under mu, so only the first of them calls done.
type forwardedProposal struct {
	mu   sync.Mutex // orders its start, its answer and its caller's cancellation
	r    request
	done func(reply []byte, err error)
}

// StartForward is HandleForward for a proposal, but returns without waiting for the outcome. It
// keeps no reference to encoded. It calls done once, before it returns or later from another
// goroutine, and done must not block. Calling cancel has the same effect as the end of
// HandleForward's context, and done has run when cancel returns.
//
// If the request cannot be started without blocking, StartForward does nothing and returns nil. The
// caller must then pass it to HandleForward, on a goroutine of its own.
func (e *Engine) StartForward(
	_ wire.NodeID,
	encoded []byte,
	done func(reply []byte, err error),
) (cancel func(cause error)) {
	req, err := readForwardRequest(encoded)
	if err != nil || req.op != opPropose || e.closing.Load() {
		return nil
	}

	g := e.lookup(req.group)
	// Leave refusals to HandleForward, and also a command whose validation (GroupConfig.Vet) may be
	// slow. StartForward runs on the goroutine that receives the peer's requests, so a slow
	// validation would delay those of all groups.
	if g == nil || g.isBackedUp() || !g.validateIsQuick(req.data) {
		return nil
	}

	f := &forwardedProposal{
		r: request{
			group:    g.id,
			g:        g,
			op:       opPropose,
			data:     req.data,
			fromPeer: true,
			tag:      req.tag,
			place:    req.place,
		},
		done: done,
	}
	if f.r.keepsPlace() {
		gate := e.sequencer.TryEnter(uint64(g.id), req.place)
		if gate == nil {
			return nil
		}
		defer gate.Exit()
	}

	f.r.callback = f.handleResponse
	f.mu.Lock()
	defer f.mu.Unlock()

	// begin copies the data, so the reference to the transport's buffer can be dropped.
	f.r.begin(e, nil)
	f.r.data = nil
	// If the proposal is not waiting, begin has refused it, and it has its outcome already.
	if f.r.local == nil {
		f.finish()
	}
	return f.cancel
}

// maxQuickValidateBytes is the largest command for which a validator (GroupConfig.Vet) counts
// as quick.
const maxQuickValidateBytes = 16 << 10

// validateIsQuick reports whether command can be checked on the caller's goroutine without delay.
// That is so if the group has no validator. Otherwise the validator must be declared quick and
// never call runtime.Goexit, and the command must be small.
func (g *group) validateIsQuick(command []byte) bool {
	return g.validate == nil || (g.quickValidate && g.e.cfg.NoGoexit && len(command) <= maxQuickValidateBytes)
}

func (f *forwardedProposal) handleResponse(out outcome) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.r.local != nil {
		f.r.handleResponse(out)
		f.finish()
	}
}

func (f *forwardedProposal) cancel(cause error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.r.local != nil {
		f.r.handleCancel(f.r.local.cancel(f.r.group, cause))
		f.finish()
	}
}

func (f *forwardedProposal) finish() { f.done(f.r.reply(f.r.out.result, f.r.out.err)) }
