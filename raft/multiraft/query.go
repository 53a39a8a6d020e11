package multiraft

import (
	"bytes"
	"context"
	"errors"
	"slices"

	"flotilla/internal/util/assert"
	"flotilla/internal/util/guard"
	"flotilla/raft/wire"
)

// serveReads answers the reads of g whose index the state machine has applied.
//
// A read must not be answered before the machine has applied a certain log index. Once that index
// is known, the read is parked: it waits in g.apply.parked, which is sorted by index. The applier,
// the goroutine that runs the machine, then answers it in one of two ways:
//
//   - For an ordinary machine, the applier itself calls Query, between two calls of Apply (serve).
//   - For a ConcurrentQuerier, the applier only tells the caller that the index is applied. The
//     caller then has the query run in another goroutine (queryConcurrently). The exception is an
//     exact read, which the applier runs for every machine (exactquery.go).
//
// g.fault is the error that has put the replica out of service, or nil. Once it is set, all reads
// fail with it.
func (a *applier) serveReads(g *group) {
	if n := g.apply.countParkedUpTo(wire.Index(g.applied.Load())); n > 0 {
		// Tell g's worker how many callers are being answered. The worker may wait a moment for
		// their next requests, to handle them in one batch.
		g.w.inbox.callers.Expect(countCallers(g.apply.parked[:n]))
		a.serve(g, n)
	}
	if fault := g.fault.Load(); fault != nil {
		g.apply.failParked(fault)
	}
}

// countCallers counts the reads whose callers may soon have a request for the worker. One that only
// waits for an index follows the log, and writes must not wait for it.
func countCallers(reads []*read) (n int) {
	for _, r := range reads {
		if r.op != opWait {
			n++
		}
	}
	return n
}

// serve answers and removes the first n parked reads.
//
// Every call of the machine goes through callMachine, which catches panics and notices a call that
// is stuck. callMachine costs more than a typical query, so one callMachine covers a loop over all
// the reads. If a query fails or panics, that loop ends. serve then gives the error to that read,
// and begins another callMachine for the remaining ones.
func (a *applier) serve(g *group, n int) {
	batch := readBatch{a: a, g: g, size: n}
	// This is deferred so that it also runs if the machine calls runtime.Goexit.
	defer batch.removeServed()
	for batch.served < batch.size {
		a.callMachine(g, "Query", batch.answerRemaining, batch.failCurrent)
	}
}

// readBatch is the progress of serve through the first size reads in g.apply.parked.
type readBatch struct {
	a            *applier
	g            *group
	size, served int
	// inQuery is set while the machine's Query runs. It shows that an error or a panic came from
	// the machine, and not from this code.
	inQuery bool
}

// answerRemaining answers reads until all are served or a query fails.
func (b *readBatch) answerRemaining() error {
	g := b.g
	for ; b.served < b.size; b.served++ {
		b.inQuery = false
		r := g.apply.parked[b.served]
		fault := g.fault.Load()
		switch {
		case fault != nil:
			r.finish(nil, fault)
		case r.cancelled():
			r.release()
		case r.op == opWait || r.op == opCatchUp || r.concurrent:
			// The applier has no query to run. Either the caller only waits for the index, or it
			// goes on to queryConcurrently.
			r.finish(nil, nil)
		case !r.beginQuery():
			r.release()
		default:
			b.inQuery = true
			result, err := g.queryInApplier(r)
			if err != nil {
				return err
			}
			b.inQuery = false
			b.a.call.age.Store(0) // report progress, so that the loop does not look stuck
			r.release()
			r.respond(outcome{result: result})
		}
	}
	return nil
}

// queryInApplier has the machine answer r between two calls of Apply. The caller owns the result.
func (g *group) queryInApplier(r *read) (Result, error) {
	if r.exact != nil {
		return g.queryExactly(r)
	}
	value, err := g.machine.Query(r.request)
	return Result{Value: bytes.Clone(value)}, err
}

// failCurrent gives err to the read at which answerRemaining has stopped, unless err is nil.
func (b *readBatch) failCurrent(err error) {
	if err == nil {
		return
	}
	g := b.g
	assert.That(b.inQuery, "answer a read of group %d: %v", g.id, err)
	g.apply.parked[b.served].finish(nil, g.queryError("Query", err))
	b.served++
}

func (b *readBatch) removeServed() {
	b.g.apply.parked = slices.Delete(b.g.apply.parked, 0, b.served)
}

// queryError returns the error for the caller of a query that has failed with err. A panic of the
// machine arrives as a *guard.Abort. It becomes CodeInternal, which clients do not retry, because
// the query would panic on every replica.
func (g *group) queryError(method string, err error) error {
	if abort, ok := err.(*guard.Abort); ok {
		return g.requestAborted(wire.CodeInternal, method, abort)
	}
	return err
}

// ContextQuerier is a ConcurrentQuerier whose queries receive a context, and whose answers are not
// copied. It suits machines whose queries may block, or build large answers.
type ContextQuerier interface {
	ConcurrentQuerier
	// QueryContext is called instead of QueryConcurrent, under the same rules. ctx is the context
	// of the local caller, or of the request that another node has forwarded. The latter ends after
	// 30 s, and that node may then ask another member. The answer is not copied, so the machine
	// must keep no part of it.
	QueryContext(ctx context.Context, request []byte) ([]byte, error)
}

// scanQuerier is a ContextQuerier, such as a keyspace, that tells which queries are scans: those
// that may run for long. Scans cannot take all slots for concurrent queries, so other queries never
// wait for them, however many arrive and from whichever node.
type scanQuerier interface {
	ContextQuerier
	// IsScan looks only at the request, which may be malformed. It must neither block nor panic.
	IsScan(request []byte) bool
}

// isScan reports whether g's machine calls request a scan. It fails if the machine panics.
func (g *group) isScan(request []byte) (isScan bool, err error) {
	scanner, hasScans := g.machine.(scanQuerier)
	if !hasScans {
		return false, nil
	}
	guard.Run(func() error {
		isScan = scanner.IsScan(request)
		return nil
	}, &err)
	return isScan, g.queryError("IsScan", err)
}

// callConcurrentQuery calls a ConcurrentQuerier, which answers concurrently with the applier. The
// caller owns the answer.
func callConcurrentQuery(ctx context.Context, m StateMachine, request []byte) ([]byte, error) {
	if q, ok := m.(ContextQuerier); ok {
		return q.QueryContext(ctx, request)
	}
	answer, err := m.(ConcurrentQuerier).QueryConcurrent(request)
	return bytes.Clone(answer), err
}

// queryConcurrently runs the query r on g's machine, which is a ConcurrentQuerier and has applied
// r's index. The query runs in a goroutine of its own, so that it and the applier do not wait for
// each other. The memory that r needs (r.cost) is reserved meanwhile. queryConcurrently returns the
// answer or the failure in out. If ctx ends first, it returns cancelErr instead.
func (g *group) queryConcurrently(ctx context.Context, r *read) (out outcome, cancelErr *wire.Error) {
	if err := g.reserveBytes(r.cost); err != nil {
		return outcome{err: err}, nil
	}
	defer g.release(r.cost)

	isScan, err := g.isScan(r.request)
	if err != nil {
		return outcome{err: err}, nil
	}
	if !g.readers.enter(ctx, isScan) {
		if ctx.Err() != nil {
			return outcome{}, r.cancel(g.id, context.Cause(ctx))
		}
		return outcome{err: g.stoppedError()}, nil
	}

	// A ContextQuerier ends its query with ctx. The query of any other machine runs to its end, so
	// its answer is worth waiting for.
	_, interruptible := g.machine.(ContextQuerier)
	if !interruptible {
		r.beginQuery()
	}
	started := g.e.appliers.spawn(func() {
		defer g.readers.leave(isScan)
		// after a fault, the machine may already be closed
		if fault := g.fault.Load(); fault != nil {
			r.respond(outcome{err: fault})
			return
		}

		var value []byte
		// callInline runs the first function, and passes its error or its panic to the second.
		g.e.callInline(new(machineCall), g.id, "QueryConcurrent", func() (err error) {
			value, err = callConcurrentQuery(ctx, g.machine, r.request)
			return err
		}, func(err error) {
			err = g.queryError("QueryConcurrent", err)
			// Discard the answer after a fault: the query may have seen what a failed Apply
			// left behind.
			if fault := g.fault.Load(); fault != nil {
				err = fault
			}
			r.respond(outcome{result: Result{Value: value}, err: err})
		})
	})
	if !started {
		g.readers.leave(isScan)
		return outcome{err: g.stoppedError()}, nil
	}
	out, cancelErr = r.wait(ctx, g.id)
	// The machine may notice the end of ctx before wait does. The caller gets the same error either
	// way. That of the machine would pass for its answer to the query.
	if interruptible && isEndOf(ctx, out.err) {
		return outcome{}, r.cancel(g.id, context.Cause(ctx))
	}
	return out, cancelErr
}

// isEndOf reports whether ctx has ended, and err says so.
func isEndOf(ctx context.Context, err error) bool {
	if err == nil || ctx.Err() == nil {
		return false
	}
	return errors.Is(err, ctx.Err()) || errors.Is(err, context.Cause(ctx))
}
