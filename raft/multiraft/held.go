package multiraft

import "flotilla/raft/wire"

// held is the batch for which a machine had no space, and the jobs queued behind it. The core's MaxCommittedBytes bounds it.
// Owner: the applier that runs the group.
type held struct {
	batch *applyBatch // nil if none is held
	jobs  []applyJob
}

// hold keeps the applier's batch for the next try, which comes with a tick.
func (a *applier) hold(g *group, why error) {
	g.run.held.batch, a.applyBatch = new(a.applyBatch), applyBatch{}
	if !g.stuck.Swap(true) {
		g.e.spaceless.Store(g, nil)
		g.e.emit(ApplyWaits{Group: g.id, Err: why})
	}
}

// resume retries the held batch, and puts the held jobs in front of the new ones.
func (a *applier) resume(g *group) error {
	if g.run.held.batch == nil || len(g.run.held.batch.spans) == 0 {
		return nil
	}
	a.applyBatch = *g.run.held.batch
	a.jobs = append(g.run.held.jobs, a.jobs...)
	g.run.held = held{}
	if g.fault.Load() != nil {
		a.abandon(g)
		return nil
	}
	return a.flush(g)
}

// freed ends the wait for space, if there was one.
func (g *group) freed() {
	if g.stuck.Load() && g.stuck.Swap(false) {
		g.e.spaceless.Delete(g)
		g.e.emit(ApplyGoesOn{Group: g.id})
	}
}

// drop fails the requests in the held batch and jobs.
func (h *held) drop(g *group, why *wire.Error) {
	if h.batch != nil {
		h.batch.refuse(g, why)
	}
	for i := range h.jobs {
		h.jobs[i].refuse(why)
	}
	*h = held{}
}
