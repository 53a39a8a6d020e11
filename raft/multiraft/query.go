package multiraft

import (
	"bytes"
	"context"
	"slices"

	"flotilla/internal/assert"
	"flotilla/internal/guard"
	"flotilla/raft/wire"
)

// serveReads answers the parked reads that the applied index has reached.
func (a *applier) serveReads(g *group) {
	n := g.run.reached(wire.Index(g.applied.Load()))
	for due := g.run.parked[:n]; len(due) > 0; {
		due = g.serve(due)
	}
	g.run.parked = slices.Delete(g.run.parked, 0, n)
	if fault := g.fault.Load(); fault != nil {
		g.run.drop(fault)
	}
}

// serve answers reads up to and including the first one that fails, and returns the rest.
// They share one foreign call, because that costs more than a typical query.
func (g *group) serve(reads []*read) []*read {
	asking := false
	err := g.e.foreign(g.id, "Query", func(c *foreignCall) error {
		for ; len(reads) > 0; reads = reads[1:] {
			switch r, fault := reads[0], g.fault.Load(); {
			case fault != nil:
				r.finish(nil, fault)
			case r.kind == readWait || r.beside || r.gone():
				r.finish(nil, nil)
			default:
				asking = true
				value, err := g.machine.Query(r.request)
				if err != nil {
					return err
				}
				asking = false
				c.age.Store(0)
				r.finish(bytes.Clone(value), nil)
			}
		}
		return nil
	})
	if err == nil {
		return nil
	}
	assert.That(asking, "answer a read of group %d: %v", g.id, err)
	reads[0].finish(nil, g.queryError("Query", err))
	return reads[1:]
}

// queryError returns what the caller of a query gets for err. A panic is not retryable: every replica would panic alike.
func (g *group) queryError(method string, err error) error {
	if abort, ok := err.(*guard.Abort); ok {
		return g.requestAborted(wire.CodeInternal, method, abort)
	}
	return err
}

// queryBeside has a ConcurrentQuerier answer r, whose index is applied, without an applier. The results are those of caller.wait.
func (g *group) queryBeside(ctx context.Context, r *read) (out outcome, answered bool) {
	if err := g.take(r.cost); err != nil {
		return outcome{err: err}, true
	}
	defer g.release(r.cost)
	select {
	case g.readers <- struct{}{}:
	case <-ctx.Done():
		return outcome{}, false
	case <-g.e.done:
		return outcome{err: g.stopped()}, true
	}
	started := g.e.appliers.spawn(func() {
		defer func() { <-g.readers }()
		if fault := g.fault.Load(); fault != nil { // the machine may be closed
			r.answer(outcome{err: fault})
			return
		}
		var value []byte
		err := g.e.foreign(g.id, "QueryConcurrent", func(*foreignCall) (err error) {
			value, err = g.machine.(ConcurrentQuerier).QueryConcurrent(r.request)
			return err
		})
		r.answer(outcome{result: Result{Value: bytes.Clone(value)}, err: g.queryError("QueryConcurrent", err)})
	})
	if !started {
		<-g.readers
		return outcome{err: g.stopped()}, true
	}
	return r.wait(ctx, g.id)
}

// excludeReaders waits for the concurrent queries under way. No other one begins before admit is called. Owner: the applier.
func (g *group) excludeReaders() (admit func()) {
	for range cap(g.readers) {
		g.readers <- struct{}{}
	}
	return func() {
		for range cap(g.readers) {
			<-g.readers
		}
	}
}
