package multiraft

import (
	"bytes"
	"context"
	"slices"

	"flotilla/internal/util/assert"
	"flotilla/internal/util/guard"
	"flotilla/internal/util/pipeline"
	"flotilla/raft/wire"
)

// proposal is a command, a change of the membership or a barrier, on its way through a group's log.
// The embedded field caller delivers the outcome to whoever waits for it. A proposal takes
// these steps:
//
//  1. The proposer's goroutine has it admitted (admission.go), copies and validates it, and puts it
//     into the inbox of the group's worker.
//  2. The worker moves it to group.incoming, and then to group.pending once it is in the log.
//  3. Once it is committed, an applier, the goroutine that runs the state machine, applies it.
//
// Whoever holds it last calls finish. Proposals are reused through a pool.
type proposal struct {
	caller
	g      *group
	data   []byte
	change *wire.ChangeSet // nil for a command
	empty  bool            // true for a barrier, which is an entry without content
	tag    tag             // from the command's origin; with empty, that of a withdrawn command
	cost   int             // the bytes that it has reserved
	buffer []byte          // memory for data, which is reused with the proposal
	// validateCall is the engine's record of the running call of the group's validator. It is part
	// of the proposal so that the call allocates nothing.
	validateCall machineCall
}

// Propose proposes data as a command to group id, waits until the group's machine has applied it,
// and returns the result. data is copied. If another node leads the group, the request is forwarded
// to that node. While the leadership is being handed over, the request waits for the new leader. If
// no leader is known for another reason, it fails immediately with CodeNoLeader.
//
// If the Transport says that its peers read tags, the request also outlasts the loss of another
// node's leadership. It waits for the election, and is applied once. If the Transport knows the
// members of other groups, this node needs no replica.
//
// An error is a *wire.Error, whose code says whether the command may have been applied. If ctx ends
// before the group's worker has taken the command, the command is dropped, and the code is
// CodeTimeout. If ctx ends later, the command may still be applied, and the code is
// CodeUnknownOutcome.
func (e *Engine) Propose(ctx context.Context, id wire.GroupID, data []byte) (Result, error) {
	return e.do(ctx, &request{group: id, op: opPropose, data: data, member: pipeline.From(ctx)})
}

// ProposeQueued is like Propose, but a command that does not fit the limits on waiting bytes waits
// for room, behind those that came earlier. It is copied only when it has room.
func (e *Engine) ProposeQueued(ctx context.Context, id wire.GroupID, data []byte) (Result, error) {
	r := &request{group: id, op: opPropose, data: data, member: pipeline.From(ctx)}
	r.waitsForRoom = true
	return e.do(ctx, r)
}

// Submit is the asynchronous form of Propose. It copies data and returns without waiting. The
// caller must then call wait once, to get the result. While this node leads the group, commands
// enter the log in the order of the calls of Submit.
func (e *Engine) Submit(ctx context.Context, id wire.GroupID, data []byte) (wait func() (Result, error)) {
	r := &request{group: id, op: opPropose, data: data, lentData: true, member: pipeline.From(ctx)}
	r.begin(e, context.Cause(ctx))
	if r.isDone() {
		r.member.Leave() // the next command need not wait for the call of wait
	} else if r.proposal == nil && r.lentData {
		r.data, r.lentData = bytes.Clone(data), false
	}
	return func() (Result, error) {
		// The leader may have changed since begin has chosen it.
		if r.forwardTo != wire.NoNode && r.stage == attempting {
			r.forwardTo = wire.NoNode
			r.begin(e, context.Cause(ctx))
		}
		return r.wait(ctx)
	}
}

// SubmitHere is like Submit, but never forwards the command. If this node does not lead the group,
// wait returns an error.
func (e *Engine) SubmitHere(ctx context.Context, id wire.GroupID, data []byte) (wait func() (Result, error)) {
	r := &request{group: id, op: opPropose, data: data, onlyHere: true}
	r.begin(e, context.Cause(ctx))
	return func() (Result, error) { return r.wait(ctx) }
}

// Barrier commits an empty entry in a group that this node leads, waits until it is applied here,
// and returns its index. A majority has then recorded on disk that all earlier entries are
// committed. On other nodes it fails with CodeNotLeader.
func (e *Engine) Barrier(ctx context.Context, id wire.GroupID) (wire.Index, error) {
	result, err := e.do(ctx, &request{group: id, op: opBarrier})
	return result.Index, err
}

// maxStampBytes is the most that Config.Stamp adds to a command.
const maxStampBytes = 16

// proposeHere gives r to the group's worker once r has room and its turn, whether or not the
// replica leads.
func (r replicaRequest) proposeHere() {
	if refusal := r.g.checkWritable(); refusal != nil {
		r.fail(refusal)
		return
	}
	if r.admit(r.g) && r.takeTurn(r.e.cfg.Self) {
		err := r.beginProposal()
		r.member.PassTurn()
		r.fail(err)
	}
}

// beginProposal makes a proposal from r, which is counted in its group's backlog, and puts it into
// the inbox of the worker. The proposal has its own copies of r's data, because the proposer may
// give up and reuse its memory while the worker still reads it.
func (r replicaRequest) beginProposal() error {
	g := r.g
	if r.change != nil {
		r.change.Changes = slices.Clone(r.change.Changes)
	}

	p := g.e.newProposal(g, r.data, r.change)
	p.empty = r.op != opPropose && r.op != opChange
	p.tag = r.tag
	p.callback = r.callback
	if r.op == opPropose && g.validate != nil {
		if err := p.validate(); err != nil {
			return err
		}
	}
	// Config.Stamp appends a few bytes, such as a timestamp, to the command. A command that would
	// then be too large is proposed without them.
	if r.op == opPropose && g.usesStamp && len(p.data)+maxStampBytes <= int(g.maxCommand) {
		p.data = g.e.cfg.Stamp(p.data)
	}

	p.cost = r.heldBytes
	if !g.w.inbox.propose(p) {
		return g.stoppedError()
	}
	// The proposal now holds the bytes, and the request waits for this node's worker.
	r.heldIn = nil
	r.until = g.reignContext(g.e.cfg.Self)
	r.proposal, r.local = p, &p.caller
	return nil
}

// takeData returns the command of a refused proposal, which had size bytes before its stamp, in
// memory that outlasts the proposal.
func (p *proposal) takeData(size int) []byte {
	command := p.data[:min(size, len(p.data))]
	if size <= maxReusedBytes {
		return bytes.Clone(command)
	}
	return command
}

// NotYet is an error that a group's validator, GroupConfig.Vet, can return to say why the group
// takes no commands for now. The proposer gets CodeNotApplied.
type NotYet string

// Error returns the reason.
func (n NotYet) Error() string { return string(n) }

// validate has the group's validator check the command, and returns an error if the machine could
// not read it. The validator is GroupConfig.Vet, which the group keeps as g.validate. It is the
// application's code, so a panic or a runtime.Goexit in it is caught.
//
// Catching a Goexit takes a separate goroutine (callIsolated). If the application has promised not
// to call it (NoGoexit), the validator is called directly.
func (p *proposal) validate() (err error) {
	g := p.g
	if g.e.cfg.NoGoexit { // unlike callIsolated, this allocates nothing
		g.e.callInline(
			&p.validateCall,
			g.id,
			methodValidate,
			func() error { return g.validate(p.data) },
			func(result error) { err = result },
		)
	} else {
		err = g.e.callIsolated(g.id, methodValidate, func(*machineCall) error {
			return g.validate(p.data)
		})
	}

	if abort, ok := err.(*guard.Abort); ok {
		return g.requestAborted(wire.CodeBadRequest, methodValidate, abort)
	}
	if why, ok := err.(NotYet); ok {
		return g.errorf(wire.CodeNotApplied, "%s", why)
	}
	if err != nil {
		return g.errorf(wire.CodeBadRequest, "the state machine cannot read this command: %v", err)
	}
	return nil
}

// newProposal returns a proposal from the pool, with a copy of data.
func (e *Engine) newProposal(g *group, data []byte, set *wire.ChangeSet) *proposal {
	p, ok := e.proposals.Get().(*proposal)
	if !ok {
		p = &proposal{done: make(chan outcome, 1)}
	}
	p.g = g
	p.change = set
	// Give the command memory of its own if it is large, or if the group has a validator, which may
	// keep the slice. Otherwise reuse the proposal's buffer.
	if g.validate != nil || len(data) > maxReusedBytes {
		p.data = append(make([]byte, 0, len(data)+maxStampBytes), data...)
	} else {
		p.buffer = append(p.buffer[:0], data...)
		p.data = p.buffer
	}
	p.state.Store(callerWaiting)
	return p
}

// recycle returns p to the pool. The proposer must have read the outcome by then.
func (p *proposal) recycle() {
	e := p.g.e
	p.g = nil
	p.data = nil
	p.change = nil
	p.empty = false
	p.tag = tag{}
	p.callback = nil
	e.proposals.Put(p)
}

func (p *proposal) isTagged() bool { return p.tag.id != 0 }

// finish delivers the outcome of p, and releases its reserved bytes. The goroutine that currently
// holds p calls it, exactly once.
func (p *proposal) finish(result Result, err error) {
	g := p.g
	g.release(p.cost)
	if err != nil {
		_ = g.e.countFailure(err)
	} else {
		g.e.stats.applied.Add(1)
	}
	p.respond(outcome{result: result, err: err})
}

// pendingEntry holds the proposals that went into one entry, in the order of the entry's commands.
type pendingEntry struct {
	index wire.Index
	term  wire.Term
	props []*proposal
}

// pendingQueue holds a group's proposals that are in the log but not committed, in the order in
// which they were proposed. Terms never fall along the queue, and within a term the indexes rise.
// Only the group's worker uses it.
type pendingQueue struct {
	entries []pendingEntry
	head    int // the entries before this position are finished
}

// len returns the number of entries that are not finished.
func (q *pendingQueue) len() int { return len(q.entries) - q.head }

// add appends the proposals of one entry.
func (q *pendingQueue) add(p pendingEntry) {
	if n := q.len(); n > 0 {
		last := &q.entries[len(q.entries)-1]
		assert.That(p.term > last.term || (p.term == last.term && p.index > last.index),
			"proposals in order: %d/%d after %d/%d", p.index, p.term, last.index, last.term)
	}
	// Reclaim the space of the finished entries once they are at least half of the slice. A busy
	// queue may never run empty.
	if q.head >= q.len() {
		q.entries = slices.Delete(q.entries, 0, q.head)
		q.head = 0
	}
	q.entries = append(q.entries, p)
}

// commit records that the entry at index is committed with term, and returns the proposals in it.
// It fails the proposals that can no longer commit. For example, once index 7 has committed in term
// 3, a proposal at index 9 of term 2 is lost, because terms never fall along a log.
func (q *pendingQueue) commit(g *group, index wire.Index, term wire.Term) []*proposal {
	for q.len() > 0 {
		p := q.entries[q.head]
		if p.term == term && p.index == index {
			return q.pop()
		}
		// The oldest proposal lies beyond this entry and may still commit, and so may those
		// after it.
		if p.term >= term && p.index > index {
			return nil
		}
		q.failFirst(g.errorf(wire.CodeNotApplied, "another leader's entry took its place"))
	}
	return nil
}

func (q *pendingQueue) pop() []*proposal {
	props := q.entries[q.head].props
	q.entries[q.head] = pendingEntry{}
	q.head++
	return props
}

// failFirst fails the proposals of the oldest entry with why.
func (q *pendingQueue) failFirst(why *wire.Error) {
	for _, p := range q.pop() {
		p.finish(Result{}, why)
	}
}

// drop fails all proposals with why.
func (q *pendingQueue) drop(why *wire.Error) {
	for q.len() > 0 {
		q.failFirst(why)
	}
}
