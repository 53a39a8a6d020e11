package multiraft

import (
	"errors"
	"slices"

	"flotilla/raft"
	"flotilla/raft/wire"
)

// The log writer writes the updates of all groups in batches. New updates collect in l.mu.queue,
// and l.writing is the batch that is being written. When the disk has no space for a batch, the
// store refuses it, Engine.diskFull is set, and the updates wait in the log writer. Work that could
// free space must not wait behind them, so the store keeps a reserve of disk space. These updates
// bypass the queue and use the reserve:
//   - Those of a group without waiting entries, such as votes, compactions and drops. A drop
//     deletes a replica's log.
//   - Those of group 0, which decides on the deletion of groups.
//   - Those of a group whose waiting entries are all empty. A new leader answers no read before it
//     has committed an empty entry, so this keeps reads working.
//   - Those of a group that is being closed, which precedes its deletion. The entry that closes it
//     can be written only after the entries before it.
//
// The updates of one group always stay in order. An update that is written from the reserve is
// removed from its batch. If it were written again with the rest of the batch, it could lower a
// term, and the store would refuse that and halt.
//
// A logBatch has three lists. updates[i] is what to write, and notices[i] says whom to tell when it
// is durable. turns divides the updates into runs, each of which a worker has submitted in one pass
// of its loop. The worker is told when each of its turns is done, and judges by that whether the
// disk keeps up.
//
// In this file, to commit normally means to write to the store durably, and not Raft's commit.

// closingElections is how long a group may use the reserve after a call of CloseGroup, in election
// timeouts.
const closingElections = 4

// markClosing lets group id use the reserve for closingElections election timeouts, by storing the
// tick at which that ends in l.closing. If the disk is full, it wakes the log writer to try again.
func (l *logWriter) markClosing(id wire.GroupID) {
	l.closing.Store(id, l.e.ticks.Load()+closingElections*int64(l.e.cfg.electionTicks()))
	if l.e.diskFull.Load() {
		l.notify()
	}
}

// mayUseReserve reports whether the entries of group id may use the reserve.
func (l *logWriter) mayUseReserve(id wire.GroupID) bool {
	until, closing := l.closing.Load(id)
	return id == wire.MetadataGroup || (closing && l.e.ticks.Load() < until.(int64))
}

// logFull reports whether the log refuses the entries of g for lack of space. For group 0 that is
// so only once the reserve is used up too.
func (g *group) logFull() bool {
	return g.e.diskFull.Load() && (g.id != wire.MetadataGroup || g.e.log.reserveExhausted.Load())
}

// commitFromReserve runs when the disk has no space for the batch. It commits what may use the
// reserve, from the batch and from the queue behind it, and puts the rest back into the queue.
func (l *logWriter) commitFromReserve() error {
	// Add the whole queue to the refused batch, so that all waiting updates are in one place.
	l.mu.Lock()
	l.writing.moveAll(&l.mu.queue)
	l.mu.Unlock()
	defer l.requeueWriting()

	l.discardUpdatesOfDropped()
	waiting := l.classifyWaiting()

	// First commit the groups without entries.
	if _, err := l.commitPart(func(id wire.GroupID) bool { return !waiting.hasEntries[id] }); err != nil {
		return err
	}

	// Then commit group 0 and the groups that are being closed.
	exhausted := false
	// Commit each alone, so that a large one does not keep the others out.
	for _, group := range waiting.privileged {
		refused, err := l.commitPart(func(id wire.GroupID) bool { return id == group })
		if err != nil {
			return err
		}
		exhausted = exhausted || (refused && group == wire.MetadataGroup)
	}
	l.reserveExhausted.Store(exhausted)

	// Last, commit the groups whose entries are all empty.
	_, err := l.commitPart(func(id wire.GroupID) bool { return !waiting.hasData[id] })
	return err
}

// requeueWriting puts the turns of l.writing back into the queue, in front of the turns that were
// submitted meanwhile.
func (l *logWriter) requeueWriting() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.writing.moveAll(&l.mu.queue)
	l.mu.queue.moveAll(&l.writing)
}

// moveAll empties from, and appends its turns to b.
func (b *logBatch) moveAll(from *logBatch) { b.move(from, len(from.turns)) }

// waitingGroups classifies the groups whose updates wait for disk space.
type waitingGroups struct {
	hasEntries map[wire.GroupID]bool // some update of the group has entries
	hasData    map[wire.GroupID]bool // one of those entries is not empty
	privileged []wire.GroupID        // the groups with entries that may use the reserve, sorted
}

// classifyWaiting classifies the groups that have updates in l.writing.
func (l *logWriter) classifyWaiting() waitingGroups {
	groups := waitingGroups{hasEntries: map[wire.GroupID]bool{}, hasData: map[wire.GroupID]bool{}}
	for i := range l.writing.updates {
		u := &l.writing.updates[i]
		if slices.ContainsFunc(u.Entries, func(e wire.Entry) bool { return len(e.Data) > 0 }) {
			groups.hasData[u.Group] = true
		}
		if len(u.Entries) == 0 || groups.hasEntries[u.Group] {
			continue
		}
		groups.hasEntries[u.Group] = true
		if l.mayUseReserve(u.Group) {
			groups.privileged = append(groups.privileged, u.Group)
		}
	}
	slices.Sort(groups.privileged)
	return groups
}

// discardUpdatesOfDropped looks for replicas whose log is waiting to be dropped, and discards the
// waiting updates that their Raft cores have made. The drop then needs no space for those updates.
// This is safe because such a core has stopped, and has told nobody that these updates were
// durable.
func (l *logWriter) discardUpdatesOfDropped() {
	b, dropped := &l.writing, map[wire.GroupID]bool{}
	for i := range b.updates {
		if b.updates[i].Drop {
			dropped[b.updates[i].Group] = true
		}
	}
	if len(dropped) > 0 {
		l.remove(func(i int) bool {
			// Discard only the core's updates, which are those whose notice has no done function.
			// The drop has one, because its caller waits for it, and so stays.
			return dropped[b.updates[i].Group] && b.notices[i].done == nil
		})
	}
}

// commitPart commits the waiting updates of the groups for which include returns true. refused
// reports that there was no space for them either.
func (l *logWriter) commitPart(include func(wire.GroupID) bool) (refused bool, err error) {
	var part logBatch
	b := &l.writing
	for i, u := range b.updates {
		if include(u.Group) {
			// The field Closing asks the store to let entries use the reserve, which group 0 may do
			// without asking. u is a copy, so the waiting update stays unchanged.
			u.Closing = len(u.Entries) > 0 && u.Group != wire.MetadataGroup
			part.updates = append(part.updates, u)
			part.notices = append(part.notices, b.notices[i])
		}
	}

	err = l.write(part.updates)
	if errors.Is(err, wire.ErrNoSpace) {
		return true, nil
	}
	if err != nil {
		return false, err
	}
	l.deliver(part.notices)
	l.remove(func(i int) bool { return include(b.updates[i].Group) })
	return false, nil
}

// remove takes each update i for which gone(i) is true out of l.writing. The update's turn stays in
// the batch, even if it becomes empty, so that the worker goes on seeing that the disk is behind.
func (l *logWriter) remove(gone func(i int) bool) {
	b := &l.writing
	from, to := 0, 0 // the updates that stay are moved to the front
	for n := range b.turns {
		t := &b.turns[n]
		for end := from + t.updates; from < end; from++ {
			if !gone(from) {
				b.updates[to], b.notices[to] = b.updates[from], b.notices[from]
				to++
				continue
			}
			l.uncount(t, &b.updates[from])
		}
	}
	b.updates = slices.Delete(b.updates, to, from)
	b.notices = slices.Delete(b.notices, to, from)
	b.mergeEmptyTurns()
}

// uncount subtracts the removed update u from the totals of its turn t and of the writer.
func (l *logWriter) uncount(t *logTurn, u *wire.LogUpdate) {
	size := 0
	for i := range u.Entries {
		size += u.Entries[i].Size()
	}
	t.updates--
	t.entries -= len(u.Entries)
	t.bytes -= size
	l.bytes.Add(int64(-size))
}

// mergeEmptyTurns leaves at most one turn without updates for each worker. Otherwise such turns
// would pile up while the log is full. The turn that is kept counts the others in its field merged,
// because the worker must still learn that each is done.
func (b *logBatch) mergeEmptyTurns() {
	kept, emptyAt := b.turns[:0], map[*worker]int{}
	for _, t := range b.turns {
		if t.updates == 0 {
			if at, found := emptyAt[t.w]; found {
				kept[at].merged += 1 + t.merged
				continue
			}
			emptyAt[t.w] = len(kept)
		}
		kept = append(kept, t)
	}
	b.turns = kept
}

// handleFullLog wakes the sleeping leaders among this worker's groups, if the log has become full
// since the last call. They then tick again, notice that they cannot write, and hand the leadership
// to a follower that can.
func (w *worker) handleFullLog() {
	wasFull := w.sawFull
	w.sawFull = w.e.diskFull.Load()
	if wasFull || !w.sawFull {
		return
	}
	for _, g := range w.groups {
		if g.view.Load().role == raft.Leader {
			w.withActiveCore(g, func(core *raft.Core) {
				g.keepAwake()
				core.Wake()
			})
		}
	}
}

// markDiskFull records that a commit has found no space. The engine then refuses the commands of
// all groups but group 0, until that commit succeeds.
func (e *Engine) markDiskFull(err error) {
	if !e.diskFull.Swap(true) {
		e.emit(DiskFull{Err: err})
	}
}

// clearDiskFull undoes markDiskFull, so that commands are accepted again.
func (e *Engine) clearDiskFull() {
	if e.diskFull.Load() && e.diskFull.Swap(false) {
		e.log.reserveExhausted.Store(false)
		e.emit(DiskFreed{})
	}
}
