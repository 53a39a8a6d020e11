package flotilla

import (
	"bytes"
	"context"
)

// Proposal is a command that Group.ProposeAsync has begun. Its methods are safe for concurrent use.
type Proposal struct {
	done   chan struct{}
	result Result
	err    error
}

// Done is closed when Result no longer waits.
func (p *Proposal) Done() <-chan struct{} { return p.done }

// Result waits for the outcome and returns what Group.Propose would have returned. It need not be called.
func (p *Proposal) Result() (Result, error) {
	<-p.done
	return p.result, p.err
}

// ProposeAsync is Propose without the wait. It copies data before it returns; ctx bounds the whole proposal.
// If too many bytes wait already, the outcome is CodeOverloaded.
//
// While this node leads the group, commands are applied in the order of the calls. Commands that travel to another
// node may overtake each other, and each one may fail alone. If a command depends on another, wait for that one's Result.
func (g *Group) ProposeAsync(ctx context.Context, data []byte) *Proposal {
	var wait func() (Result, error)
	if g.serves() {
		wait = g.host.engine.Submit(ctx, g.id, data)
	} else {
		data = bytes.Clone(data)
		wait = func() (Result, error) { return g.proposeElsewhere(ctx, data) }
	}
	p := &Proposal{done: make(chan struct{})}
	go func() {
		defer close(p.done)
		result, err := wait()
		p.result, p.err = result, g.proposed(ctx, err)
	}()
	return p
}
