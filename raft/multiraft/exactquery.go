package multiraft

import (
	"bytes"
	"context"

	"flotilla/raft/wire"
)

// exactRead marks a linearizable read whose result names the last entry that the answer reflects.
//
// Only the applier knows that entry, and only between two calls of Apply. So it runs the query
// itself, even for a ConcurrentQuerier, and the replica applies nothing meanwhile.
type exactRead struct {
	ctx context.Context // for a ContextQuerier
	// skipsQuery is set if the caller only waits for the replica to catch up.
	skipsQuery bool
}

// QueryExact is like Query, and the result has the index and the term of the last entry that the
// answer reflects. If the local replica applies nothing and another node leads, it fails with
// CodeNotLeader.
func (e *Engine) QueryExact(ctx context.Context, id wire.GroupID, query []byte) (Result, error) {
	return e.do(ctx, &request{group: id, op: opQuery, data: query, exact: &exactRead{ctx: ctx}})
}

// QueryExactAt is like QueryExact, but the machine on the node to answers. That node must hold a
// replica. A node before 0.11 refuses with CodeBadRequest.
func (e *Engine) QueryExactAt(ctx context.Context, to wire.NodeID, id wire.GroupID, query []byte) (Result, error) {
	result, err := e.forward(ctx, e.ctx, to, forwardRequest{group: id, op: opQueryExact, data: query})
	return result, unknownAsUnreachable(err)
}

// CatchUp blocks until the replica has applied all that its group had committed before the call. It
// is QueryExact without a query, so it needs a leader, and wakes a sleeping group.
func (w *Watcher) CatchUp(ctx context.Context) error {
	_, err := w.g.e.do(ctx, &request{group: w.g.id, g: w.g, op: opQuery, exact: &exactRead{skipsQuery: true}})
	return err
}

// queryExactly answers the exact read r. Only g's applier calls it.
func (g *group) queryExactly(r *read) (result Result, err error) {
	if r.exact.skipsQuery {
		return Result{}, nil
	}
	result.Index = wire.Index(g.applied.Load())
	result.Term = wire.Term(g.apply.term.Load())
	if result.Term == 0 {
		// The machine has applied nothing since the start, which has checked that the log continues
		// its state.
		result.Term, err = g.e.cfg.Log.Term(g.id, result.Index)
		if err != nil {
			return Result{}, &wire.Error{Code: wire.CodeStorage, Group: g.id, Cause: err}
		}
	}

	if g.readers == nil {
		answer, err := g.machine.Query(r.request)
		result.Value = bytes.Clone(answer)
		return result, err
	}
	ctx := r.exact.ctx
	result.Value, err = callConcurrentQuery(ctx, g.machine, r.request)
	if isEndOf(ctx, err) {
		// The machine's error would pass for its answer to the query.
		return Result{}, &wire.Error{Code: wire.CodeTimeout, Group: g.id, Cause: context.Cause(ctx)}
	}
	return result, err
}
