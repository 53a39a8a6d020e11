package logstore

import (
	"errors"
	"fmt"
	"maps"
	"slices"

	bolt "go.etcd.io/bbolt"

	"flotilla/internal/sys/fileutil"
	"flotilla/internal/util/assert"
	"flotilla/raft/wire"
)

// Commit makes batch durable atomically, and then visible to readers. That takes one write and one
// fdatasync, or two syncs for a large batch. Commit keeps the batch's slices, so entry data and
// member lists must not change afterwards.
//
// The log is a sequence of segments, of which only the newest, the active one, is written. A
// segment is a bbolt file with a journal. A commit takes these steps:
//  1. It checks that the batch is valid, and that the disk has space for it.
//  2. It encodes the batch as one value, a blob, and appends that to the journal. Blobs are
//     numbered consecutively.
//  3. It applies the blob to the index (s.mu.groups), which is in memory and tells readers where
//     each entry is.
//
// Later, in the background, a flush moves the blobs from the journal to bbolt. When the active
// segment is full, a rotation ends it and begins a new one.
//
// After wire.ErrNoSpace or an *UpdateError, nothing was written and the store remains usable. After
// wire.ErrFenced, it is unknown whether the batch is on disk, and every later Commit fails; reads
// still work. A closed store returns ErrClosed.
func (s *Store) Commit(batch []wire.LogUpdate) error {
	assert.That(s.committing.CompareAndSwap(false, true), "two commits at once: one goroutine owns Commit")
	defer s.committing.Store(false)
	s.writing.Lock()
	defer s.writing.Unlock()
	if err := s.Fenced(); err != nil {
		return err
	}
	if s.isClosed() {
		return ErrClosed
	}
	if len(batch) == 0 {
		return nil
	}

	if err := s.check(batch); err != nil {
		return err
	}
	size, reserve := s.spaceNeeded(batch)
	// The blob may be written twice, to the journal and to bbolt.
	space, err := s.checkSpace(reserve + copiesPerBlob*size)
	if err == nil {
		err = s.checkFlush(size)
	}
	if err == nil {
		err = s.commit(batch)
	}

	// Some updates may use the space that is held in reserve (see spaceNeeded), so their success
	// does not show that a shortage is over. Only a batch with ordinary entries shows that.
	hasOrdinaryEntries := size > 0 && reserve == s.opts.ReserveBytes
	// Tell the operator when refusals for lack of space begin, and when they end.
	w := &s.writer
	switch {
	case !w.lowSpace && errors.Is(err, wire.ErrNoSpace):
		w.lowSpace = true
		s.opts.Events(space)
	case w.lowSpace && err == nil && hasOrdinaryEntries:
		w.lowSpace = false
		s.opts.Events(SpaceBack{FreeBytes: space.FreeBytes})
	}
	return err
}

// Fenced returns nil while the store accepts commits. Once a failed write has halted the store,
// Fenced returns an error that wraps wire.ErrFenced and the cause. In this package's exported
// names, "fenced" means halted; it has nothing to do with the epoch fence.
func (s *Store) Fenced() error {
	if p := s.halted.Load(); p != nil {
		return *p
	}
	return nil
}

func (s *Store) isClosed() bool {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.mu.closed
}

// check validates batch against the rules of wire.LogUpdate. The caller holds s.writing, under
// which the index cannot change, so check reads it without s.mu.
func (s *Store) check(batch []wire.LogUpdate) error {
	w := &s.writer
	// Empty the map key by key, because the cost of clear grows with the largest size that the map
	// ever had.
	defer func() {
		for i := range batch {
			delete(w.shapes, batch[i].Group)
		}
	}()

	for i := range batch {
		u := &batch[i]
		// A Shape is what is needed to validate an update: the group's first and last index, and
		// its hard state. For the group's first update in this batch, the shape comes from the
		// index. For later ones it comes from w.shapes, which includes the effect of the earlier
		// updates.
		shape, known := w.shapes[u.Group]
		if g := s.mu.groups[u.Group]; !known && g != nil {
			// A group whose log was found damaged by Open is quarantined.
			if g.openErr != nil && !u.Drop {
				return &UpdateError{Group: u.Group, What: "group is quarantined; it can only be dropped"}
			}
			shape = ShapeOf(g.state())
		}
		if err := shape.Apply(u); err != nil {
			return err
		}
		w.shapes[u.Group] = shape
	}
	return nil
}

// spaceNeeded returns the size of the entries in batch, and how much of the disk's reserve must
// stay free after the batch. The reserve (Options.ReserveBytes) is space that ordinary writes leave
// free. Updates that help to free space may use a part of it:
//
//   - Updates without entries must leave a quarter.
//   - Entries of group 0 must leave three eighths, which is enough for the catalog to apply them.
//   - Entries of a group that is being closed must leave half. So must empty entries, because a new
//     leader answers no read before it has committed one.
//   - All other entries must leave the whole reserve.
func (s *Store) spaceNeeded(batch []wire.LogUpdate) (size, reserve int64) {
	hasData := func(e wire.Entry) bool { return len(e.Data) > 0 }
	fullReserve := s.opts.ReserveBytes
	reserve = fullReserve / 4
	for i := range batch {
		u := &batch[i]
		size += int64(sizeOf(u.Entries))
		switch {
		case len(u.Entries) == 0:
			// The quarter with which reserve began applies.
		case u.Group == wire.MetadataGroup:
			reserve = max(reserve, fullReserve/8*3)
		case u.Closing, !slices.ContainsFunc(u.Entries, hasData):
			reserve = max(reserve, fullReserve/2)
		default:
			reserve = fullReserve
		}
	}
	return size, reserve
}

// checkSpace fails with wire.ErrNoSpace unless need bytes are free. It returns the free and the
// needed bytes in either case. A negative ReserveBytes turns the check off.
func (s *Store) checkSpace(need int64) (SpaceLow, error) {
	if s.opts.ReserveBytes < 0 {
		return SpaceLow{}, nil
	}
	free, err := fileutil.CheckSpace(s.opts.FreeBytes, s.opts.Dir, need)
	if err != nil {
		err = fmt.Errorf("%w: %w", wire.ErrNoSpace, err)
	}
	return SpaceLow{FreeBytes: free, NeedBytes: need}, err
}

// checkFlush returns an error if a failure of the last flush to bbolt forbids a commit with size
// bytes of entries. There are two kinds of failure:
//   - bbolt has failed permanently. checkFlush then halts the store.
//   - bbolt has only lacked space, for example under a quota that checkSpace cannot see. checkFlush
//     then retries the flush, and refuses entries until it succeeds. The journal cannot be emptied
//     meanwhile, so its remaining space is kept for commits without entries, such as votes and
//     compactions.
func (s *Store) checkFlush(size int64) (err error) {
	if s.writer.active == nil {
		return nil
	}
	a := s.writer.active.source.active
	// b.err is the error of the last flush. If that flush lacked space and this commit has entries,
	// flush again. After a permanent failure (broken), flush writes nothing and just returns the
	// earlier error.
	if b := a.backlog(); b.broken() || (b.err != nil && size > 0) {
		err = a.flush(txExtras{})
	}
	if err != nil && !errors.Is(err, wire.ErrNoSpace) {
		return s.halt(fmt.Errorf("write %s: %w", a.path, err))
	}
	return err
}

// commit writes a validated batch as one blob, and applies it to the index. It also does whichever
// of these chores are due:
//   - It rotates to a new segment.
//   - It drains the oldest segment, which means that it copies the entries that are still needed
//     into the blob (drain.go).
//   - It removes the segments in which no entry is needed any more.
func (s *Store) commit(batch []wire.LogUpdate) error {
	w := &s.writer
	// next is the new segment if a rotation is due, and otherwise nil.
	next, err := s.housekeeper.rotationTarget(s)
	if err != nil {
		return err
	}

	// The blob's records are the entries that are copied out of the oldest segment, and then
	// the batch.
	clear(w.recs)
	w.recs = s.appendDrained(w.recs[:0])
	for i := range batch {
		w.recs = append(w.recs, record{update: batch[i]})
	}
	rotated, err := s.writeOrRotate(next)
	if err != nil {
		return err
	}

	s.apply(w.active)
	s.flushIfDue()
	if slices.ContainsFunc(batch, func(u wire.LogUpdate) bool { return u.Drop }) {
		// A group whose log is damaged is quarantined, and the damaged files are kept while any
		// such group exists. The dropped group may have been the last one.
		s.removeDamagedLinks()
	}
	// Whenever the set of segments has changed, decide again whether to drain the oldest. Do so too
	// when a drain has waited.
	if unlinked := s.unlinkUnneeded(); unlinked > 0 || rotated || s.drainDelayIsOver() {
		s.chooseDrain()
	}
	return nil
}

// writeOrRotate makes the commit's records durable. If next is not nil, it writes them to that new
// segment, which becomes the active one. Otherwise it writes them to the active segment.
func (s *Store) writeOrRotate(next *segment) (rotated bool, err error) {
	if next != nil {
		err = s.write(next)
		if err == nil {
			s.switchTo(next)
			return true, nil
		}
		// If the new file only lacked space, the current journal may still have some.
		if !errors.Is(err, wire.ErrNoSpace) {
			return false, err
		}
	}
	if s.writer.active == nil {
		return false, err
	}
	return false, s.write(s.writer.active)
}

// halt makes the store refuse every later commit, because the disk may now differ from what the
// index says.
func (s *Store) halt(cause error) error {
	err := fmt.Errorf("%w: %w; restart the node once the disk is healthy", wire.ErrFenced, cause)
	s.halted.Store(&err)
	s.opts.Events(Fenced{Err: err})
	return err
}

// write encodes the records in s.writer.recs as a blob with the number s.writer.nextSeq, and makes
// it durable in seg. Any failure to write, other than a lack of space, halts the store.
func (s *Store) write(seg *segment) (err error) {
	w, a := &s.writer, seg.source.active
	w.buf = appendBlob(w.buf[:0], seg.num, w.nextSeq, w.recs)
	if len(w.buf) > maxBlobBytes {
		w.buf = nil
		return &UpdateError{What: fmt.Sprintf("batch of more than %d bytes", maxBlobBytes)}
	}
	if seg == w.active {
		// The last argument tells append to avoid bbolt. It is true while a rotation is requested
		// before the segment is full, because the reason for that request may be damage in
		// bbolt's tree.
		err = a.append(w.nextSeq, w.buf, s.housekeeper.rotateEarly)
	} else {
		// The first blob of a new segment is written together with the state of all groups.
		err = a.begin(w.nextSeq, w.buf, func(tx *bolt.Tx) error { return s.writeState(tx, seg) })
	}
	if err != nil && !errors.Is(err, wire.ErrNoSpace) {
		return s.halt(fmt.Errorf("commit blob %d to %s: %w", w.nextSeq, seg.path, err))
	}
	return err
}

// flushIfDue starts a flush to bbolt in the background, once the blobs that are only in the journal
// fill 1/flushesPerJournal of it. It starts none if the last flush has failed, or if one is already
// queued or running.
func (s *Store) flushIfDue() {
	src := s.writer.active.source
	active := src.active
	pending := active.backlog()
	if pending.err != nil || pending.journalSpace < s.opts.journalBytes()/flushesPerJournal {
		return
	}
	if !active.flushQueued.CompareAndSwap(false, true) {
		return
	}
	// Keep the file open until the flush has ended.
	src.acquire()
	s.housekeeper.work.Go(func() {
		defer src.release()
		defer active.flushQueued.Store(false)
		_ = active.flush(txExtras{}) // the error is kept, and checkFlush sees it at the next commit
	})
}

// writeState writes the records with which seg begins. There is one for each group, with the
// group's state before the segment's first blob. The marker, which is written last, lists the
// groups and has the number of that blob (base).
func (s *Store) writeState(tx *bolt.Tx, seg *segment) error {
	bucket := tx.Bucket(bucketState)
	// The bucket is written only once, so its pages can be filled completely.
	bucket.FillPercent = 1
	ids := slices.Sorted(maps.Keys(s.mu.groups))
	seg.base = s.writer.nextSeq
	m := marker{
		version: formatVersion,
		segment: seg.num,
		base:    seg.base,
		tx:      uint64(tx.ID()),
		groups:  ids,
	}
	for _, id := range ids {
		rec := s.mu.groups[id].stateRecord()
		if err := bucket.Put(groupKey(id), encodeGroupRecord(seg.num, &rec)); err != nil {
			return err
		}
	}
	return bucket.Put(markerKey, encodeMarker(&m))
}

// stateRecord returns the state record of g. For a quarantined group it holds only the reason.
func (g *group) stateRecord() groupRecord {
	if fault := g.quarantineErr(); fault != nil {
		reason := fault.Error()
		if q, ok := errors.AsType[*QuarantineError](fault); ok {
			reason = q.Reason
		}
		reason = reason[:min(len(reason), maxReasonBytes)]
		return groupRecord{state: wire.GroupState{Group: g.id, First: 1}, quarantineReason: reason}
	}
	runs := slices.Clone(g.runs)
	return groupRecord{state: g.state(), runs: runs}
}

// apply makes the committed records visible. The index changes only after the disk has, so readers
// see only durable data.
func (s *Store) apply(seg *segment) {
	w := &s.writer
	s.mu.Lock()
	defer s.mu.Unlock()
	for i := range w.recs {
		s.applyRecord(&w.recs[i], seg)
	}
	seg.blobBytes += int64(len(w.buf))
	s.stats.commits.Add(1)
	s.stats.blobBytes.Add(uint64(len(w.buf)))
	s.commits.Store(w.nextSeq)
	w.nextSeq++
}

// applyRecord applies one record of the blob to the index. It also updates w.counts, which tracks
// how much of each segment is still needed. The caller holds s.mu.
func (s *Store) applyRecord(rec *record, seg *segment) {
	w := &s.writer
	u := &rec.update
	g := s.mu.groups[u.Group]
	switch {
	case rec.moved:
		// The entries were copied from an old segment. Only their place changes.
		g.relocate(rec.span(seg.num, w.nextSeq), w.counts)
		return
	case u.Drop:
		g.drop(w.counts)
		delete(s.mu.groups, u.Group)
		return
	case u.Create:
		g = newGroup(u.Group, u.Membership)
		s.mu.groups[u.Group] = g
	}
	g.apply(rec, seg.num, w.nextSeq, w.counts)
}
