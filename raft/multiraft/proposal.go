package multiraft

import (
	"bytes"
	"context"
	"slices"

	"flotilla/internal/assert"
	"flotilla/internal/guard"
	"flotilla/raft/wire"
)

// proposal is a command, or a change of the membership, on its way through a group's log.
type proposal struct {
	caller
	g       *group
	data    []byte
	change  *wire.ChangeSet // nil for a command
	empty   bool            // an entry without content
	cost    int
	buffer  []byte // memory for data that is reused with the proposal
	vetting foreignCall
}

// Propose has data applied by group id's machine and returns its result. On another node than the leader's the
// request takes one hop to the leader known here (P18). Errors are *wire.Error, whose codes say whether data was
// applied (N7); without a known leader it fails at once with CodeNoLeader. data is copied.
func (e *Engine) Propose(ctx context.Context, id wire.GroupID, data []byte) (Result, error) {
	return e.do(ctx, &request{group: id, op: opPropose, data: data})
}

// Submit is Propose in two halves. It copies data and returns without waiting; wait, called once, does the rest.
// While this node leads the group, commands enter the log in the order of the calls of Submit.
func (e *Engine) Submit(ctx context.Context, id wire.GroupID, data []byte) (wait func() (Result, error)) {
	r := &request{group: id, op: opPropose, data: data}
	r.begin(e, context.Cause(ctx))
	if r.hop != wire.NoNode { // the leader may change before wait is called, so start again then
		data := bytes.Clone(data)
		return func() (Result, error) { return e.Propose(ctx, id, data) }
	}
	return func() (Result, error) { return r.wait(ctx) }
}

// Barrier commits an empty entry in a group that this node leads, waits until it is applied here, and returns its index.
// A majority has then recorded on disk that all earlier entries are committed. On other nodes it fails with CodeNotLeader.
func (e *Engine) Barrier(ctx context.Context, id wire.GroupID) (wire.Index, error) {
	result, err := e.do(ctx, &request{group: id, op: opBarrier})
	return result.Index, err
}

// beginProposal puts a proposal into the inbox of the group's worker, whatever the role of the replica.
// The proposal holds copies, because the caller may leave while the worker reads it.
func (r *request) beginProposal() error {
	g := r.g
	if len(r.data) > MaxCommandBytes {
		return g.errorf(wire.CodeTooLarge, "a command of %d bytes, %d at most", len(r.data), MaxCommandBytes)
	}
	if r.change != nil {
		r.change.Changes = slices.Clone(r.change.Changes)
	}
	p := g.e.newProposal(g, r.data, r.change)
	p.empty, p.tell = r.op == opBarrier, r.tell
	if r.op == opPropose && g.vet != nil {
		if err := p.vet(); err != nil {
			return err
		}
	}
	if err := g.reserve(p.cost); err != nil {
		return err
	}
	if !g.w.inbox.propose(p) {
		g.release(p.cost)
		return g.stopped()
	}
	r.proposal, r.local = p, &p.caller
	return nil
}

// vet refuses a command that the machine could not read.
func (p *proposal) vet() (err error) {
	g := p.g
	if g.e.cfg.NoGoexit { // unlike foreign, this allocates nothing
		g.e.inline(&p.vetting, g.id, "Vet", func() error { return g.vet(p.data) }, func(result error) { err = result })
	} else {
		err = g.e.foreign(g.id, "Vet", func(*foreignCall) error { return g.vet(p.data) })
	}
	if abort, ok := err.(*guard.Abort); ok {
		return g.requestAborted(wire.CodeBadRequest, "Vet", abort)
	}
	if err != nil {
		return g.errorf(wire.CodeBadRequest, "the state machine cannot read this command: %v", err)
	}
	return nil
}

// newProposal returns a proposal that nobody else holds.
func (e *Engine) newProposal(g *group, data []byte, set *wire.ChangeSet) *proposal {
	p, ok := e.proposals.Get().(*proposal)
	if !ok {
		p = &proposal{caller: caller{done: make(chan outcome, 1)}}
	}
	p.g, p.change, p.cost = g, set, len(data)+commandOverhead
	if g.vet != nil || len(data) > maxReusedBytes { // Vet may keep the command
		p.data = bytes.Clone(data)
	} else {
		p.buffer = append(p.buffer[:0], data...)
		p.data = p.buffer
	}
	p.state.Store(callerWaiting)
	return p
}

// recycle takes back a proposal whose outcome its caller has read.
func (p *proposal) recycle() {
	e := p.g.e
	p.g, p.data, p.change, p.empty, p.tell = nil, nil, nil, false, nil
	e.proposals.Put(p)
}

// settle answers p and gives its room back. Called once, by whoever holds p then.
func (p *proposal) settle(result Result, err error) {
	g := p.g
	g.release(p.cost)
	if err != nil {
		_ = g.e.failed(err)
	} else {
		g.e.stats.applied.Add(1)
	}
	p.answer(outcome{result: result, err: err})
}

// pendingEntry are the proposals that went into one entry, in the order of the entry's commands.
type pendingEntry struct {
	index wire.Index
	term  wire.Term
	props []*proposal
}

// pendingBook keeps the proposals under way of one group in the order they were proposed, so terms never
// fall in it and within a term indexes rise. Owner: the worker.
type pendingBook struct {
	entries []pendingEntry
	head    int // entries before it are settled
}

// len returns the number of entries waited for.
func (b *pendingBook) len() int { return len(b.entries) - b.head }

// add keeps what was proposed at index and term.
func (b *pendingBook) add(p pendingEntry) {
	if n := b.len(); n > 0 {
		last := &b.entries[len(b.entries)-1]
		assert.That(p.term > last.term || p.term == last.term && p.index > last.index,
			"proposals in order: %d/%d after %d/%d", p.index, p.term, last.index, last.term)
	} else {
		b.entries, b.head = b.entries[:0], 0
	}
	b.entries = append(b.entries, p)
}

// commit learns that the entry at index carries term for good. It returns the proposals in this entry, and
// settles those that now never can be: terms in a log only rise, so whatever an earlier term proposed at
// this index or beyond was superseded (N7).
func (b *pendingBook) commit(g *group, index wire.Index, term wire.Term) []*proposal {
	for b.len() > 0 {
		p := b.entries[b.head]
		if p.term == term && p.index == index {
			b.pop()
			return p.props
		}
		if p.term >= term && p.index > index {
			return nil
		}
		b.pop()
		for _, prop := range p.props {
			prop.settle(Result{}, g.errorf(wire.CodeNotApplied, "another leader's entry took its place"))
		}
	}
	return nil
}

func (b *pendingBook) pop() {
	b.entries[b.head] = pendingEntry{}
	b.head++
}

// drop settles everything with why.
func (b *pendingBook) drop(why *wire.Error) {
	for b.len() > 0 {
		p := b.entries[b.head]
		b.pop()
		for _, prop := range p.props {
			prop.settle(Result{}, why)
		}
	}
}
