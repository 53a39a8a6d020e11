package logstore

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"sync"

	"flotilla/internal/sys/fileutil"
	"flotilla/raft/logstore/journal"
	"flotilla/raft/wire"
)

// prepareResult is the result of prepareSegment.
type prepareResult struct {
	next *segment
	err  error
}

// housekeeper prepares, seals and removes files in the background, so that commits need not wait.
// Its fields belong to the committing goroutine. Prepared files come back through ready.
type housekeeper struct {
	work     sync.WaitGroup
	ready    chan prepareResult
	pending  bool
	prepared *segment
	// rotateEarly requests a rotation before the active file is full.
	rotateEarly bool
}

// prepare starts preparing the next file unless one is ready or on its way.
func (h *housekeeper) prepare(s *Store) {
	if h.prepared != nil || h.pending {
		return
	}
	h.pending = true
	s.writer.last++
	num := s.writer.last
	h.work.Go(func() {
		next, err := prepareSegment(&s.opts, &s.stats, num)
		h.ready <- prepareResult{next, err}
	})
}

// prepareSegment makes the empty files of a segment. On failure it removes them; a later commit
// retries with the next number.
func prepareSegment(o *Options, stats *counters, num uint32) (_ *segment, err error) {
	path := filepath.Join(o.Dir, segmentName(num))
	a := &activeSegment{
		num:     num,
		path:    path,
		files:   o.files,
		stats:   stats,
		txToken: make(chan struct{}, 1),
	}
	a.file, err = o.files.open(journalPath(path), os.O_RDWR|os.O_CREATE|os.O_EXCL)
	if err != nil {
		return nil, err
	}

	a.journalWriter, err = journal.Create(journalFile{a.file, o.files, stats}, num, o.journalBytes())
	if err == nil {
		// This syncs the directory, and so the journal's name too.
		a.db, err = createSegment(o.files, o.Dir, path, boltOptions(o.files, o.RotateBytes, o.LockTimeout))
	}
	if err == nil {
		// Extend the file sparsely to its full size. Otherwise bbolt would grow it in steps, each
		// with an extra sync.
		err = resize(o.files, path, o.RotateBytes+o.RotateBytes/2)
		if err == nil {
			a.boltFile, err = o.files.open(path, os.O_RDONLY)
		}
		if err != nil {
			err = errors.Join(fmt.Errorf("prepare %s: %w", path, err), a.db.Close())
		}
	}
	if err != nil {
		return nil, errors.Join(
			err,
			a.file.Close(),
			removeIfExists(o.files, path),
			removeIfExists(o.files, path+tmpSuffix),
			removeIfExists(o.files, journalPath(path)),
		)
	}
	return &segment{num: num, path: path, source: newSource(a, nil)}, nil
}

// resize sets the length of the file and makes it durable.
func resize(fs fileSystem, path string, size int64) error {
	f, err := fs.open(path, os.O_RDWR)
	if err != nil {
		return err
	}
	return errors.Join(f.Truncate(size), f.Sync(), f.Close())
}

// collect waits for the preparation in progress, if there is one, and records its result.
func (h *housekeeper) collect(s *Store) error {
	if !h.pending {
		return nil
	}
	o := <-h.ready
	h.pending = false
	h.prepared = o.next
	if o.err != nil {
		s.opts.Events(HousekeepingFailed{What: "prepare the next log segment", Err: o.err})
	}
	return o.err
}

// rotationTarget returns the prepared segment if the coming commit should rotate to it, and
// otherwise nil. That segment stays the spare until switchTo, because its first commit may still be
// refused.
func (h *housekeeper) rotationTarget(s *Store) (*segment, error) {
	w := &s.writer
	if w.segment == nil {
		return h.first(s)
	}

	rotate, size := s.opts.RotateBytes, w.segment.source.active.size()
	due := size >= rotate || h.rotateEarly
	if !due && size < rotate/2 {
		return nil, nil
	}

	// If the disk is slow to prepare a file, wait for it rather than outgrow the map.
	if due && (len(h.ready) > 0 || size >= 2*rotate) {
		_ = h.collect(s) // on failure keep the active file; collect has emitted an event
	}

	h.prepare(s)
	if !due {
		return nil, nil
	}
	return h.prepared, nil
}

// first returns the file for the first commit after Open. A full disk does not halt the store,
// because nothing was written yet.
func (h *housekeeper) first(s *Store) (*segment, error) {
	err := h.collect(s)
	if err != nil || h.prepared == nil {
		h.prepare(s)
		err = h.collect(s)
	}
	switch {
	case fileutil.IsDiskFull(err):
		return nil, fmt.Errorf("%w: %w", wire.ErrNoSpace, err)
	case err != nil:
		return nil, s.halt(err)
	}
	return h.prepared, nil
}

// stop waits for background work and removes the unused spare file.
func (h *housekeeper) stop(s *Store) error {
	_ = h.collect(s)
	h.work.Wait()
	if h.prepared == nil {
		return nil
	}
	err := h.prepared.source.active.close()
	if s.Fenced() == nil { // otherwise it may hold the commit that failed
		err = errors.Join(
			err,
			removeIfExists(s.opts.files, h.prepared.path),
			removeIfExists(s.opts.files, journalPath(h.prepared.path)),
		)
	}
	h.prepared = nil
	return err
}

// switchTo makes next the active segment, after its first commit, and has the last one sealed.
func (s *Store) switchTo(next *segment) {
	w := &s.writer
	last := w.segment
	s.mu.Lock()
	if last != nil {
		last.bytes = last.source.active.size()
	}

	s.mu.segments[next.num] = next
	s.mu.Unlock()
	w.oldestFirst = append(w.oldestFirst, next)
	w.segment = next
	s.housekeeper.prepared = nil
	s.housekeeper.rotateEarly = false
	s.opts.Events(Rotated{Generation: next.num})
	if last != nil {
		src := last.source
		src.acquire()
		s.housekeeper.work.Go(func() {
			defer src.release()
			s.seal(last, src.active)
		})
	}
}

// seal finishes a segment, and switches its reads from bbolt to preads.
func (s *Store) seal(seg *segment, a *activeSegment) {
	var p *sealed
	err := a.finish()
	if err == nil {
		p, err = openSealed(s.opts.files, seg.path)
	}
	if errors.Is(err, os.ErrNotExist) { // unlinked meanwhile
		return
	}
	if err == nil {
		err = p.locate(seg.base)
		if err != nil {
			err = errors.Join(err, p.Close())
		}
	}
	if err != nil { // readers stay with bbolt
		s.opts.Events(HousekeepingFailed{What: "seal " + seg.path, Err: err})
		return
	}

	next := newSource(nil, p)
	s.mu.Lock()
	old := seg.source
	if s.mu.segments[seg.num] == seg {
		seg.source = next
	} else { // unlinked meanwhile
		old = next
	}

	s.mu.Unlock()
	old.retire()
	if err := cutToLength(seg.path, p.Bytes()); err != nil {
		s.opts.Events(HousekeepingFailed{What: "cut " + seg.path, Err: err})
	}
}

// cutToLength truncates the unused end of a sealed file.
func cutToLength(path string, size int64) error {
	if err := os.Truncate(path, size); err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}
	return nil
}

// unlinkUnneeded removes the oldest segments that hold no live entry, and returns their number. It
// never leaves a gap, so the rest can be replayed from its first state records.
func (s *Store) unlinkUnneeded() int {
	w := &s.writer
	n := 0
	for n < len(w.oldestFirst)-1 && w.counts[w.oldestFirst[n].num] == 0 {
		n++
	}
	if n == 0 {
		return 0
	}

	unneeded := slices.Clone(w.oldestFirst[:n])
	w.oldestFirst = slices.Clone(w.oldestFirst[n:])
	sources := make([]*source, n)
	s.mu.Lock()
	for i, seg := range unneeded {
		delete(s.mu.segments, seg.num)
		sources[i] = seg.source
	}
	s.mu.Unlock()
	s.housekeeper.work.Go(func() { s.unlink(unneeded, sources) })
	return n
}

func (s *Store) unlink(unneeded []*segment, sources []*source) {
	var errs []error
	for i, seg := range unneeded {
		sources[i].retire()
		errs = append(errs, s.opts.files.remove(seg.path))
		s.opts.Events(Unlinked{Generation: seg.num, Bytes: seg.bytes})
	}
	errs = append(errs, s.opts.files.syncDir(s.opts.Dir))
	// journals go last: a file without its journal would count as damaged
	for _, seg := range unneeded {
		if errors.Join(errs...) == nil {
			errs = append(errs, removeIfExists(s.opts.files, journalPath(seg.path)))
		}
	}
	if err := errors.Join(errs...); err != nil { // the next start removes them
		s.opts.Events(HousekeepingFailed{What: "remove old log segments", Err: err})
	}
}
