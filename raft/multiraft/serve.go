package multiraft

import (
	"context"
	"errors"
	"sync"

	"flotilla/internal/util/pipeline"
	"flotilla/raft/wire"
)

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
	if r.exact != nil {
		r.exact.ctx = ctx
	}

	gate, err := r.awaitPlace(ctx)
	if err != nil {
		return nil, e.countFailure(err)
	}
	r.begin(e, context.Cause(ctx))
	for r.stage == awaitingRoom && !r.isDone() {
		r.waitOnce(ctx)
	}
	gate.Exit()
	if r.read != nil && r.op.isQuery() {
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
		e:        e,
		group:    g.id,
		g:        g,
		op:       req.op,
		fromPeer: true,
		tag:      req.tag,
		place:    req.place,
		applied:  wire.Index(g.applied.Load()),

		// The origin has admitted the command, and bounds how many of its commands wait here.
		// After a refusal it could only send the command again.
		waitsForRoom: req.op == opPropose && g.view.Load().leader == e.cfg.Self,
	}
	if req.op == opQueryExact {
		r.op, r.exact = opQuery, &exactRead{ctx: e.ctx}
	}
	err = r.readData(req.data)
	return r, err
}

// refuseForwarded returns why g cannot serve another node's request for op now, or nil if it can.
func (g *group) refuseForwarded(op operation) *wire.Error {
	self := g.e.cfg.Self
	// Refuse commands and queries while requests pile up behind a stuck machine, one whose call
	// does not return. They would use up the transport's capacity, which all groups share.
	needsMachine := op != opTransfer && op != opChange && op != opLocate
	if needsMachine && g.isBackedUp() {
		return g.errorf(wire.CodeOverloaded, "the state machine on node %d is stuck: try later", self)
	}
	if fault := g.fault.Load(); fault != nil && op == opLocate {
		return fault // its view no longer changes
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
	if err == nil && r.op == opLocate {
		res, err = r.g.leaderReply()
	}
	if err != nil {
		// All errors of the engine have a code, so one without is the machine's. Of a machine's
		// error that wraps a *wire.Error, only that is sent, so that the caller gets its code.
		if r.op.isQuery() && wire.CodeOf(err) == 0 {
			return r.g.machineErrorReply(err)
		}
		return nil, r.g.toWireError(err)
	}
	switch {
	case r.op == opQuery && r.exact == nil:
		res.Index, res.Term = wire.Index(r.g.applied.Load()), r.g.view.Load().term
	case r.op == opQueryStale:
		// r.applied was read before the query, so the answer is at least that new.
		res.Index, res.Term = r.applied, r.g.view.Load().term
	}
	// The 32 extra bytes are room for the index, the term and the headers.
	return appendForwardReply(make([]byte, 0, len(res.Value)+32), res), nil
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
			e:        e,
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
	// A command that has to wait for room or for its place needs a goroutine.
	const couldWait = true
	if e.admission.reserveInOrder(g, f.r.cost(), couldWait) != noShortage {
		return nil
	}
	f.r.hold(g)
	if f.r.keepsPlace() {
		gate := e.sequencer.TryEnter(uint64(g.id), req.place)
		if gate == nil {
			f.r.releaseBytes()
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

func (f *forwardedProposal) finish() { f.done(f.r.reply(f.r.finish())) }
