package multiraft

import (
	"errors"
	"fmt"
	"slices"

	"flotilla/internal/util/assert"
	"flotilla/internal/util/byteio"
	"flotilla/internal/util/guard"
	"flotilla/raft"
	"flotilla/raft/wire"
)

// applyJob is one unit of work for a group's machine: committed entries, a read, a freeze of the
// state for a snapshot, the install of a snapshot, or the replica's removal. The worker, which runs
// the group's Raft core, makes the jobs. An applier, which is another goroutine, runs them
// in order:
//
//	worker.applyGroup -> applyPool -> applier.run -> StateMachine.Apply -> the callers
//
// An entry may hold many commands, or none. The applier joins the commands of several jobs into one
// batch for the machine. After each batch it answers the proposals, and sends the worker a notice
// with the applied index. Two indexes track the progress: g.commit is the last entry that the
// worker has submitted, and g.applied the last one that the machine has applied. g.apply holds what
// the appliers keep about the group from one run to the next.
//
// Two things stop a group's jobs. If the machine has no disk space, they are kept and retried
// (deferredWork). If the replica has a fault (group.fault), it is out of service and they are
// refused. To "quarantine" a replica is to give it a fault.
type applyJob struct {
	g       *group
	entries []wire.Entry // contiguous
	waiters []waiter     // by rising index
	read    *read
	freeze  *freezeRequest
	install *installation
	// last is set in the final job of a replica that was removed. The machine is not called
	// after it.
	last func()
}

// waiter holds the proposals that went into the entry at index.
type waiter struct {
	index wire.Index
	props []*proposal
}

// refuse fails the requests of a job that will not run. The outcome of its commands is unknown:
// other replicas may apply them.
func (j *applyJob) refuse(why *wire.Error) {
	for _, w := range j.waiters {
		for _, p := range w.props {
			p.finish(Result{}, &wire.Error{
				Code:  wire.CodeUnknownOutcome,
				Group: j.g.id,
				Cause: why,
			})
		}
	}
	if j.read != nil {
		j.read.finish(nil, why)
	}
}

// applyGroup is the worker's part of applying. It matches entries with their proposals, and makes
// membership changes take effect before the machine sees later entries.
func (w *worker) applyGroup(job *applyJob) {
	g := job.g
	// g.core is nil if the replica is out of service, and withCore then does nothing.
	w.withCore(g, func(*raft.Core) {
		entries := job.entries
		for i := range entries {
			e := &entries[i]
			assert.That(e.Index == g.handedOut+1, "group %d: entry %d follows %d", g.id, e.Index, g.handedOut)
			// A group is closed by a last entry in its log. If e is that entry, closeAt takes the
			// replica out of service, and the job is refused below.
			if w.closeAt(g, e) {
				return
			}

			w.handOutEntry(job, e)
			if w.snapshotDue(g, e) {
				w.splitForSnapshot(job, entries[i+1:])
			}
		}
	})
	// The replica is out of service, or has gone out of service in the loop above.
	if g.core == nil {
		job.refuse(g.fault.Load())
		return
	}
	if len(job.entries) > 0 {
		w.submit(job)
	}
}

// handOutEntry does the worker's bookkeeping for e, the next entry of job. It moves the proposals
// that went into e from g.pending to the job, and puts a change of the membership into effect.
func (w *worker) handOutEntry(job *applyJob, e *wire.Entry) {
	g := job.g
	g.handedOut = e.Index
	if props := g.pending.commit(g, e.Index, e.Term); props != nil {
		job.waiters = append(job.waiters, waiter{index: e.Index, props: props})
	}
	switch e.Kind {
	case wire.EntryChange:
		w.applyChange(g, e)
	case wire.EntryData:
		w.e.foreground.recordRequest(g)
	}
}

// splitForSnapshot submits the entries of job that come before rest, and then asks for a snapshot.
// So the state is frozen exactly between the two parts. job is left with the entries rest.
func (w *worker) splitForSnapshot(job *applyJob, rest []wire.Entry) {
	g := job.g
	job.entries = job.entries[:len(job.entries)-len(rest)]
	w.submit(job)
	*job = applyJob{g: g, entries: rest}
	w.takeSnapshot(g)
}

// submit hands a job's entries to the machine.
func (w *worker) submit(job *applyJob) {
	last := uint64(job.entries[len(job.entries)-1].Index)
	job.g.logCommit.Store(last)
	job.g.commit.Store(last)
	w.e.appliers.submit(*job)
}

// applier is the state of one goroutine that runs state machines, one group at a time. It collects
// the commands of the group's jobs in a batch, and passes the batch to the machine. Its buffers
// are reused.
type applier struct {
	e    *Engine
	jobs []applyJob
	done int // how many of jobs are done
	applyBatch
	call    machineCall
	calling *group // not nil during callMachine
}

// callMachine makes the call f to g's machine on this goroutine, and passes its error or its panic
// to ended. Apply and Query use it, because they are too frequent for a goroutine per call. If the
// machine calls runtime.Goexit, the applier ends, and applyPool.replace passes its remaining
// jobs on.
func (a *applier) callMachine(g *group, method string, f func() error, ended func(error)) {
	a.calling = g
	a.e.callInline(&a.call, g.id, method, f, ended)
	a.calling = nil
}

// applyBatch holds the commands that are passed to the machine in one call of Apply.
type applyBatch struct {
	commands []Command
	spans    []span
	own      []ownCommand // the commands whose origins may look for them here
	bytes    int          // the total size of the entries that the commands came from
}

// span says which commands of the batch came from one entry, and which proposals wait for their
// results.
type span struct {
	index   wire.Index
	term    wire.Term
	count   int
	waiting []*proposal
}

// run does the jobs in a.jobs, which all belong to g. It first applies the committed entries, in as
// few Apply calls as maxApplyBytes allows. It then answers the reads whose index has been applied.
// If the machine has no disk space, entries are held back, but reads of the applied state continue.
func (a *applier) run(g *group) {
	a.done = 0
	// First retry the batch for which the machine had no space the last time, if there is one.
	noSpace := a.handleError(g, a.resume(g))
	for ; a.done < len(a.jobs); a.done++ {
		job := &a.jobs[a.done]
		fault := g.fault.Load()
		switch {
		case job.last != nil:
			// When run returns, wait for a freeze that still runs in the background, and then call
			// job.last. Deferred calls run in reverse order.
			defer job.last()
			defer g.apply.awaitFreeze()
		case fault != nil:
			job.refuse(fault)
		case job.read != nil:
			// The read waits until its index is applied. serveReads answers it.
			g.apply.park(job.read)
		case noSpace:
			g.apply.deferred.jobs = append(g.apply.deferred.jobs, *job)
		default:
			// The job has entries, a freeze or an install. If it fails, what is left of it is
			// deferred or refused.
			noSpace = a.handleError(g, a.addToBatch(g, job))
			if noSpace {
				g.apply.deferred.jobs = append(g.apply.deferred.jobs, *job)
			} else if fault := g.fault.Load(); fault != nil {
				job.refuse(fault)
			}
		}
	}

	if !noSpace {
		a.handleError(g, a.flush(g))
	}
	a.serveReads(g)
}

// handleError deals with an error of the machine, if there is one. For wire.ErrNoSpace it keeps the
// batch for a retry and returns true. Any other error quarantines g.
func (a *applier) handleError(g *group, err error) (noSpace bool) {
	switch {
	case err == nil:
		return false
	case errors.Is(err, wire.ErrNoSpace):
		a.deferBatch(g, err)
		return true
	}
	g.quarantine(err)
	a.abandon(g)
	return false
}

// addToBatch adds a job's commands to the batch, and applies the batch when it is full. A freeze or
// an install runs after the batch has been applied. On error, the entries that were not added to
// the batch are left in the job.
func (a *applier) addToBatch(g *group, job *applyJob) error {
	for i := range job.entries {
		e := &job.entries[i]
		commandsBefore := len(a.commands)
		var err error
		a.commands, err = unpack(a.commands, e, a.noteTag)
		if err != nil {
			a.commands = a.commands[:commandsBefore]
			return err
		}

		s := span{index: e.Index, term: e.Term, count: len(a.commands) - commandsBefore}
		if len(job.waiters) > 0 && job.waiters[0].index == e.Index {
			s.waiting = job.waiters[0].props
			job.waiters = job.waiters[1:]
		}

		a.spans = append(a.spans, s)
		a.bytes += e.Size()
		// To check each other, replicas compare samples of their state, which they take at an entry
		// without commands. Take the sample if one was requested for this index.
		if s.count == 0 {
			err = a.sampleAt(g, e.Index)
		}
		if err == nil && a.bytes >= maxApplyBytes {
			err = a.flush(g)
		}
		if err != nil {
			job.entries = job.entries[i+1:]
			return err
		}
	}

	job.entries = nil
	switch {
	case job.freeze != nil:
		if err := a.flush(g); err != nil {
			return err
		}
		return a.freeze(g, job.freeze)
	case job.install != nil:
		if err := a.flush(g); err != nil {
			return err
		}
		return a.install(g, job.install)
	}
	return nil
}

// noteTag remembers the command at a position of the batch, if an origin may look for it here.
func (a *applier) noteTag(id uint64, position int) {
	if isRemoteID(id) || a.e.claims.isOwn(id) {
		a.own = append(a.own, ownCommand{id: id, position: position})
	}
}

// flush applies the batch. After the machine has returned, it advances the applied index, answers
// the proposals and notifies the worker. A batch without commands advances the index too.
func (a *applier) flush(g *group) error {
	if len(a.spans) == 0 {
		return nil
	}
	last := a.spans[len(a.spans)-1]
	assert.That(uint64(a.spans[0].index) == g.applied.Load()+1, "group %d: applying %d after %d",
		g.id, a.spans[0].index, g.applied.Load())
	var results [][]byte
	if len(a.commands) > 0 {
		var err error
		results, err = a.apply(g)
		if err != nil {
			return err
		}
		g.apply.lastCommand.Store(uint64(a.commands[len(a.commands)-1].Index))
	}

	g.clearNoSpace()
	a.e.claims.deliver(g, &a.applyBatch, results)
	g.apply.term.Store(uint64(last.term))
	g.applied.Store(uint64(last.index))
	a.deliverResults(g, results)
	a.e.stats.commandsApplied.Add(uint64(len(a.commands)))
	notice := appliedNotice{g: g, index: last.index, term: last.term}
	if a.canDeferNotice(g) {
		g.w.inbox.appliedNoWake(notice)
	} else {
		g.w.inbox.applied(notice)
	}
	a.clear()
	return nil
}

// canDeferNotice reports whether the notice of the batch that was just applied can wait until the
// worker next runs for another reason. That saves waking the worker. It must be woken immediately
// in these cases:
//   - The batch was large, or more entries wait. The core limits the bytes that are committed and
//     not yet applied, so it may be holding further entries back.
//   - The group is group 0.
//   - The node is stopping.
//   - An entry had no commands, such as the first entry of a term.
func (a *applier) canDeferNotice(g *group) bool {
	return a.bytes <= maxDeferredNoticeBytes &&
		g.applied.Load() == g.commit.Load() &&
		g.id != wire.MetadataGroup &&
		!a.e.closing.Load() &&
		!slices.ContainsFunc(a.spans, func(s span) bool { return s.count == 0 })
}

// apply calls the machine's Apply with the batch. The first function below makes the call. The
// second gets its error, or a *guard.Abort if the machine panicked or called runtime.Goexit.
func (a *applier) apply(g *group) (results [][]byte, failure error) {
	a.callMachine(g, "Apply", func() (err error) {
		results, err = g.machine.Apply(a.commands)
		if err == nil && results != nil && len(results) != len(a.commands) {
			err = fmt.Errorf("%d results for %d commands", len(results), len(a.commands))
		}
		return err
	}, func(err error) {
		if err == nil {
			return
		}
		failure = fmt.Errorf("apply entries %d to %d of group %d: %w",
			a.spans[0].index, a.spans[len(a.spans)-1].index, g.id, err)
		// If the machine has aborted by runtime.Goexit, apply never returns, so its caller cannot
		// handle the error. Handle every abort here.
		if _, aborted := err.(*guard.Abort); aborted {
			a.handleError(g, failure)
		}
	})
	return results, failure
}

// deliverResults gives each waiting proposal the result of its command. results has one value for
// each command of the batch, or is nil. The nth proposal of a span belongs to that span's nth
// command.
func (a *applier) deliverResults(g *group, results [][]byte) {
	firstResult := 0
	for _, s := range a.spans {
		// Tell the worker how many callers are being answered. It may wait a moment for their next
		// requests, to batch them.
		g.w.inbox.callers.Expect(len(s.waiting))
		for n, p := range s.waiting {
			var value []byte
			if results != nil && n < s.count {
				// Copy the result, because it may share memory with the state or the log.
				value = byteio.CloneLarge(results[firstResult+n])
			}
			p.finish(Result{Index: s.index, Term: s.term, Value: value}, nil)
		}
		firstResult += s.count
	}
}

// abandon fails the proposals in the batch with g's fault, and empties the batch.
func (a *applier) abandon(g *group) {
	a.refuse(g, g.fault.Load())
	a.clear()
}

// refuse fails the proposals of a batch that will not be applied.
func (b *applyBatch) refuse(g *group, why *wire.Error) {
	for _, s := range b.spans {
		job := applyJob{g: g, waiters: []waiter{{props: s.waiting}}}
		job.refuse(why)
	}
}

func (a *applier) clear() {
	clear(a.commands)
	clear(a.spans)
	a.commands = a.commands[:0]
	a.spans = a.spans[:0]
	a.own = a.own[:0]
	a.bytes = 0
}

// deferredWork is the batch for which a machine had no space, and the jobs queued behind it. They
// wait here so that the applier can serve other groups, and are retried with each tick. The core's
// MaxCommittedBytes bounds them. Only the applier that is running the group uses them.
type deferredWork struct {
	batch applyBatch
	jobs  []applyJob
}

// deferBatch keeps the applier's batch, for which the machine has no disk space, until the next
// tick retries it. If g was not yet waiting for space, deferBatch marks it and reports the event
// ApplyWaits.
func (a *applier) deferBatch(g *group, why error) {
	// Move the batch to the group, together with its buffers. The applier starts with new ones.
	if g.apply.deferred == nil {
		g.apply.deferred = new(deferredWork)
	}
	g.apply.deferred.batch = a.applyBatch
	a.applyBatch = applyBatch{}
	if !g.noSpace.Swap(true) {
		g.e.outOfSpaceGroups.Store(g, nil)
		g.e.emit(ApplyWaits{Group: g.id, Err: why})
	}
}

// resume retries the deferred batch, and puts the deferred jobs in front of the new ones.
func (a *applier) resume(g *group) error {
	if g.apply.deferred == nil || len(g.apply.deferred.batch.spans) == 0 {
		return nil
	}
	a.applyBatch = g.apply.deferred.batch
	a.jobs = append(g.apply.deferred.jobs, a.jobs...)
	g.apply.deferred = nil
	if g.fault.Load() != nil {
		a.abandon(g)
		return nil
	}
	return a.flush(g)
}

// clearNoSpace removes the mark that g waits for disk space, if it is set, and reports the event
// ApplyGoesOn.
func (g *group) clearNoSpace() {
	if g.noSpace.Load() && g.noSpace.Swap(false) {
		g.e.outOfSpaceGroups.Delete(g)
		g.e.emit(ApplyGoesOn{Group: g.id})
	}
}

// drop fails the requests in the deferred batch and jobs. d may be nil.
func (d *deferredWork) drop(g *group, why *wire.Error) {
	if d == nil {
		return
	}
	d.batch.refuse(g, why)
	for i := range d.jobs {
		d.jobs[i].refuse(why)
	}
	*d = deferredWork{}
}
