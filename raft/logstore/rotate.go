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

// housekeeper does the slow work on segments in the background, so that commits need not wait.
//
// The log is a series of numbered segments. Each consists of a bbolt file, and of a journal file to
// which commits are written first. When the segment that receives the commits is full, the log
// rotates: it goes on in the next segment. A segment goes through these stages:
//
//   - prepared: its empty files exist. They are created when the active segment is half full.
//   - active: a commit has rotated to it, and all commits go there.
//   - sealed: the next segment has taken over. The journal is flushed to the bbolt file and
//     removed.
//   - unlinked: it was the oldest and held no live entry, that is, none that a group still needs.
//     Its files are removed.
//
// Readers reach a segment through its source, which is the open file with a count of its users. The
// store itself counts as one user, until it calls retire. The last user closes the file.
//
// Only the goroutine that is committing may use the fields. The same goes for Store.writer.
type housekeeper struct {
	// work counts the background goroutines. A goroutine that prepares a segment sends its result
	// to ready.
	work  sync.WaitGroup
	ready chan prepareResult
	// preparing is set while a preparation runs, or its result waits in ready.
	preparing bool
	// prepared is the spare segment that the next rotation will use, or nil.
	prepared *segment
	// rotateEarly requests a rotation before the active segment is full.
	rotateEarly bool
}

// smallJournal names the argument of prepare that leaves the journal to grow on demand. After a
// start that is quicker, and on a full disk it is cheaper.
const smallJournal = false

// prepare starts to prepare the next segment, unless one is prepared or being prepared. The new
// segment's number follows the highest one used so far.
func (h *housekeeper) prepare(s *Store, growJournal bool) {
	if h.prepared != nil || h.preparing {
		return
	}
	h.preparing = true
	s.writer.lastSegmentNum++
	num := s.writer.lastSegmentNum
	h.work.Go(func() {
		next, err := prepareSegment(&s.opts, &s.stats, num, growJournal)
		h.ready <- prepareResult{next: next, err: err}
	})
}

// prepareSegment makes the empty files of a segment. On failure it removes them; a later commit
// retries with the next number.
func prepareSegment(opts *Options, stats *counters, num uint32, growJournal bool) (_ *segment, err error) {
	path := filepath.Join(opts.Dir, segmentName(num))
	a := &activeSegment{
		num:    num,
		path:   path,
		files:  opts.files,
		stats:  stats,
		txLock: make(chan struct{}, 1),

		directBytes: opts.directBytes(),
	}
	a.journalFile, err = opts.files.open(journalPath(path), os.O_RDWR|os.O_CREATE|os.O_EXCL)
	if err != nil {
		return nil, err
	}

	file := journalFile{File: a.journalFile, files: opts.files, stats: stats}
	a.journalWriter, err = journal.Create(file, num, opts.journalBytes())
	if err == nil {
		err = a.createBoltFile(opts)
	}
	if err == nil && growJournal {
		a.growJournal(opts)
	}
	if err != nil {
		return nil, errors.Join(
			err,
			a.journalFile.Close(),
			removeIfExists(opts.files, path),
			removeIfExists(opts.files, path+tmpSuffix),
			removeIfExists(opts.files, journalPath(path)),
		)
	}
	return &segment{num: num, path: path, source: newSource(a, nil)}, nil
}

// growJournal writes the whole journal out. If that fails, it gives the space back, which the
// segment's first transaction may need. The journal then grows on demand.
func (a *activeSegment) growJournal(opts *Options) {
	if err := a.journalWriter.GrowFully(); err != nil {
		err = errors.Join(err, a.journalFile.Truncate(a.journalWriter.Size()))
		opts.Events(HousekeepingFailed{What: "write out " + journalPath(a.path), Err: err})
	}
}

// createBoltFile creates and opens the segment's bbolt file. On failure it leaves nothing open.
func (a *activeSegment) createBoltFile(opts *Options) (err error) {
	// createSegment makes the bbolt file and syncs the directory. That also makes the directory
	// entry of the journal durable.
	boltOpts := boltOptions(opts.files, opts.RotateBytes, opts.LockTimeout)
	a.db, err = createSegment(opts.files, opts.Dir, a.path, boltOpts)
	if err != nil {
		return err
	}

	// Extend the bbolt file, as a sparse file, to 1.5 times the size at which the log rotates.
	// Otherwise bbolt would grow it in steps, each with an extra sync.
	err = resize(opts.files, a.path, opts.RotateBytes+opts.RotateBytes/2)
	if err == nil {
		a.boltFile, err = opts.files.open(a.path, os.O_RDONLY)
	}
	if err != nil {
		return errors.Join(fmt.Errorf("prepare %s: %w", a.path, err), a.db.Close())
	}
	return nil
}

// resize sets the length of the file and makes it durable.
func resize(fs fileSystem, path string, size int64) error {
	f, err := fs.open(path, os.O_RDWR)
	if err != nil {
		return err
	}
	return errors.Join(f.Truncate(size), f.Sync(), f.Close())
}

// awaitPrepared waits for the preparation in progress, if there is one, and records its result.
func (h *housekeeper) awaitPrepared(s *Store) error {
	if !h.preparing {
		return nil
	}
	result := <-h.ready
	h.preparing = false
	h.prepared = result.next
	if result.err != nil {
		s.opts.Events(HousekeepingFailed{What: "prepare the next log segment", Err: result.err})
	}
	return result.err
}

// rotationTarget returns the prepared segment if the coming commit should rotate to it, and
// otherwise nil. The segment stays in h.prepared until switchTo, because its first commit may still
// be refused.
func (h *housekeeper) rotationTarget(s *Store) (*segment, error) {
	w := &s.writer
	// There is no active segment before the first commit.
	if w.active == nil {
		return h.firstSegment(s)
	}

	rotateBytes := s.opts.RotateBytes
	size := w.active.source.active.size()
	due := size >= rotateBytes || h.rotateEarly
	// The preparation of the next segment begins only when the active one is half full.
	if !due && size < rotateBytes/2 {
		return nil, nil
	}

	// If a rotation is due, collect the prepared segment if it is ready, and otherwise let the
	// active segment grow. But wait for the preparation once the active segment has twice the
	// intended size, because its file must not outgrow bbolt's memory map.
	if due && (len(h.ready) > 0 || size >= 2*rotateBytes) {
		_ = h.awaitPrepared(s) // on failure keep the active segment; an event was emitted
	}

	// A log that is filling this segment will soon need the whole journal of the next.
	h.prepare(s, !h.rotateEarly && !w.lowSpace)
	if !due {
		return nil, nil
	}
	return h.prepared, nil
}

// firstSegment returns the segment for the first commit after Open. It waits for the preparation
// that is under way, and makes a new attempt if that has failed or there was none. A full disk only
// fails the commit, because nothing was written yet. Any other error halts the store permanently.
func (h *housekeeper) firstSegment(s *Store) (*segment, error) {
	err := h.awaitPrepared(s)
	if err != nil || h.prepared == nil {
		h.prepare(s, smallJournal)
		err = h.awaitPrepared(s)
	}
	switch {
	case fileutil.IsDiskFull(err):
		return nil, fmt.Errorf("%w: %w", wire.ErrNoSpace, err)
	case err != nil:
		return nil, s.halt(err)
	}
	return h.prepared, nil
}

// stop waits for the background work, and removes the files of a prepared segment that was
// never used.
func (h *housekeeper) stop(s *Store) error {
	_ = h.awaitPrepared(s)
	h.work.Wait()
	if h.prepared == nil {
		return nil
	}
	err := h.prepared.source.active.close()
	// Fenced returns an error if the store has halted after a failed write. Keep the files then,
	// because the failed commit may have been a rotation to this segment, and may have
	// reached them.
	if s.Fenced() == nil {
		err = errors.Join(
			err,
			removeIfExists(s.opts.files, h.prepared.path),
			removeIfExists(s.opts.files, journalPath(h.prepared.path)),
		)
	}
	h.prepared = nil
	return err
}

// switchTo makes next the active segment, and seals the previous one in the background. It is
// called after the first commit to next has succeeded.
func (s *Store) switchTo(next *segment) {
	w := &s.writer
	previous := w.active
	s.mu.Lock()
	if previous != nil {
		previous.bytes = previous.source.active.size()
	}

	s.mu.segments[next.num] = next
	s.mu.Unlock()
	w.oldestFirst = append(w.oldestFirst, next)
	w.active = next
	s.housekeeper.prepared = nil
	s.housekeeper.rotateEarly = false
	s.opts.Events(Rotated{Generation: next.num})
	// The log grows for as long as a link is missing, so each new file reminds the operator.
	s.linkOrReport()
	if previous != nil {
		src := previous.source
		src.acquire()
		s.housekeeper.work.Go(func() {
			defer src.release()
			s.seal(previous, src.active)
		})
	}
}

// seal flushes the rest of a segment's journal to its bbolt file, and truncates the file's unused
// end. From then on, readers read the file directly (with pread), and not through bbolt.
func (s *Store) seal(seg *segment, a *activeSegment) {
	var file *sealed
	err := a.finish()
	if err == nil {
		file, err = openSealed(s.opts.files, seg.path)
	}
	if errors.Is(err, os.ErrNotExist) { // the segment was unlinked meanwhile
		return
	}
	if err == nil {
		// The records of one commit are stored as one blob. Build the table that gives the position
		// of each blob in the file. seg.base is the number of the segment's first blob.
		err = file.locateBlobs(seg.base)
		if err != nil {
			err = errors.Join(err, file.Close())
		}
	}
	if err != nil { // readers go on using bbolt
		s.opts.Events(HousekeepingFailed{What: "seal " + seg.path, Err: err})
		return
	}

	// Let new readers use the sealed file, and close the old source once its readers are done.
	next := newSource(nil, file)
	s.mu.Lock()
	old := seg.source
	if s.mu.segments[seg.num] == seg {
		seg.source = next
	} else { // The segment was unlinked meanwhile, so close the new source instead.
		old = next
	}

	s.mu.Unlock()
	old.retire()
	if err := cutToLength(seg.path, file.Bytes()); err != nil {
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
// stops at the first segment that is still needed. So the remaining segments have no gap, and a
// restart can replay them in order.
func (s *Store) unlinkUnneeded() int {
	// A quarantined group's entries do not count as live, so only links preserve them. The failure
	// is reported when it first occurs, and at each rotation.
	if s.makeAwaitedLinks() != nil {
		return 0
	}

	w := &s.writer
	n := 0
	// w.counts gives the number of runs of live entries in each segment, so 0 means that the
	// segment is not needed. The newest segment always stays.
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

// unlink closes and removes the files of the segments that unlinkUnneeded has taken out of
// s.mu.segments. sources has the source of each.
func (s *Store) unlink(unneeded []*segment, sources []*source) {
	var errs []error
	for i, seg := range unneeded {
		sources[i].retire()
		errs = append(errs, s.opts.files.remove(seg.path))
		s.opts.Events(Unlinked{Generation: seg.num, Bytes: seg.bytes})
	}
	errs = append(errs, s.opts.files.syncDir(s.opts.Dir))
	// Remove the journals last, because a bbolt file without its journal would count as damaged.
	for _, seg := range unneeded {
		if errors.Join(errs...) == nil {
			errs = append(errs, removeIfExists(s.opts.files, journalPath(seg.path)))
		}
	}
	if err := errors.Join(errs...); err != nil { // the next start removes the files
		s.opts.Events(HousekeepingFailed{What: "remove old log segments", Err: err})
	}
}
