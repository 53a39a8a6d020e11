package logstore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"os"
	"slices"
	"syscall"

	bolt "go.etcd.io/bbolt"

	"flotilla/raft/wire"
)

// Scrubbed is the result of one Scrub.
type Scrubbed struct {
	// Blobs and Bytes say how much was read. A blob is the data of one commit.
	Blobs uint64
	Bytes int64
	// Damaged holds a *CorruptionError for each group that this pass quarantined.
	Damaged map[wire.GroupID]error
	// Renewed means that the file which takes the commits is damaged, and that the log will move to
	// a new file early. A new file begins with the state of all groups, written from memory. That
	// repairs all damage except lost entries.
	Renewed bool
	// Refreshed has the paths of the files that were repaired from the page cache.
	Refreshed []string
}

// Scrub verifies every record of every file, and quarantines the groups that have lost entries.
// Such a group refuses reads until it is dropped, also after a restart. Its commits are still
// accepted, since some may be in flight. The caller must take the replica out of service.
//
// Without a scrub, a flipped bit in an old entry would show only when that entry is read, or at the
// next start. So a scrub reads the log's files, the segments, as a start would, and checks that it
// arrives at the state that is in memory:
//
//  1. It freezes the log: it notes the segments, the last commit and the state of each group.
//  2. It replays the segments up to that commit, with the code that opens the log at a start.
//  3. It compares the result with the frozen state, to find the entries that are lost.
//  4. If the newest segment is damaged, it requests a rotation, which is the move to a new segment.
//  5. If all is well, it compares the disk with the page cache. If a page is damaged on the disk
//     but intact in the cache, it is written again from the cache.
//
// pace is called with the size of each chunk that is read. It may sleep without delaying commits or
// reads. If it returns an error, Scrub ends with that error. Scrub may also fail with ErrClosed,
// wire.ErrFenced or an I/O error. Run one Scrub at a time.
func (s *Store) Scrub(ctx context.Context, pace func(ctx context.Context, n int) error) (Scrubbed, error) {
	var out Scrubbed
	if err := s.Fenced(); err != nil { // the store has halted
		return out, err
	}

	// s.writing must not be held during inspect. Close holds that lock while it waits for the files
	// to be released, and inspect keeps them open, so the two would deadlock.
	seen, err := s.inspect(&out, func(n int) error { return pace(ctx, n) })
	// An I/O error in two scrubs in a row may be a bad sector. Move on to a new file, because a
	// commit that touches such a sector halts the store.
	failed := errors.Is(err, syscall.EIO)
	failedBefore := s.lastScrubHitEIO.Swap(failed)
	if failed && failedBefore {
		s.rotateEarly()
	}
	if err != nil {
		return out, err
	}

	for _, c := range seen.damage {
		s.opts.Events(c)
	}
	out.Damaged = s.quarantineLost(seen.lost)
	if seen.rotateEarly {
		out.Renewed = true
		s.rotateEarly()
	}
	return out, nil
}

// inspection is what inspect has found.
type inspection struct {
	lost        []loss      // the groups that have lost entries
	rotateEarly bool        // a new file would repair damage at the end of the log
	damage      []Corrupted // all damage, harmless or not
}

// inspect carries out a scrub without changing the Store's state. It also fills in the counts and
// Refreshed of out.
func (s *Store) inspect(out *Scrubbed, pace func(n int) error) (inspection, error) {
	frozen, err := s.freeze()
	if err != nil {
		return inspection{}, err
	}
	defer frozen.release()

	var seen inspection
	r := newReplay(s.opts.files, func(c Corrupted) { seen.damage = append(seen.damage, c) })
	defer r.close()
	r.pace = func(n int) error {
		out.Blobs++
		out.Bytes += int64(n)
		return pace(n)
	}
	for i := range frozen.segments {
		if err := frozen.replay(r, i); err != nil {
			return inspection{}, fmt.Errorf("scrub log: %w", err)
		}
	}

	seen.lost, seen.rotateEarly = frozen.findLosses(r)
	// Compare the disk with the page cache only if there is nothing urgent to report. A report of
	// damage must not wait for the comparison, or fail with it.
	if len(seen.lost) == 0 && !seen.rotateEarly {
		out.Refreshed, err = frozen.refresh(seen.damage, pace)
	}
	return seen, err
}

// rotateEarly asks for a rotation although the current segment is not full. The housekeeper
// prepares the next file in the background, and the rotation follows once that file is ready.
func (s *Store) rotateEarly() {
	s.writing.Lock() // guards the housekeeper
	defer s.writing.Unlock()
	if !s.isClosed() {
		s.housekeeper.rotateEarly = true
		s.housekeeper.prepare(s, smallJournal)
	}
}

// frozenLog is the log at the moment when a scrub begins: its files, its end, and the state that a
// replay should arrive at. Commits go on meanwhile.
type frozenLog struct {
	segments []segment // sorted by number; their files stay open until release
	next     uint64    // the sequence number after that of the last blob
	// groups has the Store's own, live *group values. They serve to notice later that a group was
	// dropped and created again. records holds a copy of each group's state.
	groups  map[wire.GroupID]*group
	records map[wire.GroupID]groupRecord
}

// freeze captures the log's state and keeps its files open until release.
func (s *Store) freeze() (*frozenLog, error) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	if s.mu.closed {
		return nil, ErrClosed
	}

	f := &frozenLog{
		next:    s.writer.nextSeq,
		groups:  map[wire.GroupID]*group{},
		records: map[wire.GroupID]groupRecord{},
	}
	for _, seg := range s.mu.segments {
		if seg.base >= f.next {
			continue // the segment's first blob is not visible yet
		}
		seg.source.acquire()
		f.segments = append(f.segments, *seg)
	}

	slices.SortFunc(f.segments, func(a, b segment) int { return cmp.Compare(a.num, b.num) })
	for id, g := range s.mu.groups {
		f.groups[id], f.records[id] = g, g.stateRecord()
	}
	return f, nil
}

func (f *frozenLog) release() {
	for i := range f.segments {
		f.segments[i].source.release()
	}
}

// replay replays segment i. An old segment is sealed, which means that bbolt has closed it. It is
// read directly from its files, as at a start. A segment that bbolt still has open (source.active)
// is read through bbolt.
func (f *frozenLog) replay(r *replay, i int) error {
	seg := &f.segments[i]
	replayed := &segment{num: seg.num, path: seg.path, bytes: seg.bytes}
	if seg.source.active == nil {
		err := r.replayFile(seg.num, seg.path) // opening it anew also checks its meta pages
		if errors.Is(err, os.ErrNotExist) {    // the file was removed meanwhile
			// Read from the files that are still open. Wrap them in a new value of type sealed,
			// because the replay fills in that value's table of blobs, and readers are using the
			// existing table.
			_, err = r.replaySegment(replayed,
				&sealed{File: seg.source.sealed.File, journal: seg.source.sealed.journal})
		}
		return err
	}
	end := f.next
	// This is an older file that is not sealed yet. Its blobs end where the next file's begin.
	if i+1 < len(f.segments) {
		end = f.segments[i+1].base
	}
	return f.replayActive(r, replayed, seg.source.active, seg.base, end)
}

// replayActive replays a segment that bbolt still has open. Each commit is one numbered blob in it,
// and the blobs [base, end) are replayed. It reads each blob in a transaction of its own, because a
// long transaction would keep bbolt from reusing pages.
func (f *frozenLog) replayActive(r *replay, seg *segment, a *activeSegment, base, end uint64) error {
	records := stateValues{}
	// Read the state records, which describe all groups as of the segment's beginning.
	// tolerateDamage notes damage in the replay, and returns only other errors. "s" here and "e"
	// below only name the place in an error.
	err := r.tolerateDamage(a.view("s", func(tx *bolt.Tx) error {
		return tx.Bucket(bucketState).ForEach(records.put)
	}))
	if err != nil {
		return err
	}

	m, err := r.beginSegment(seg, records)
	if m == nil || err != nil {
		return err
	}

	for seq := base; seq < end; seq++ {
		var blob []byte
		err := a.withBlobs(seq, func(get func(uint64) ([]byte, error)) error {
			b, err := get(seq)
			blob = slices.Clone(b)
			return err
		})
		if _, damage := errors.AsType[*CorruptionError](err); err != nil && !damage {
			return err
		}
		if len(blob) == 0 || err != nil {
			continue // the next replayBlob or checkEnd reports the gap
		}
		if err := r.replayBlob(seg, end, sequenceKey(seq), blob); err != nil {
			return err
		}
	}

	r.checkEnd(seg, end)
	// A commit first goes to the segment's journal file, and stays in memory until it is flushed to
	// bbolt. Flush now. The journal is then not needed, so any corruption in it is harmless. If the
	// flush fails, the next commit reports that.
	//
	// Skip the flush if the replay has found damage that may concern any group (allSuspect).
	// bbolt's tree may then be damaged, and the flush could halt the store before a rotation
	// repairs that.
	if r.allSuspect == nil {
		_ = a.flush(txExtras{})
	}

	// Last, verify the end record, which says where the file's blobs end.
	return r.tolerateDamage(a.view("e", func(tx *bolt.Tx) error {
		_, err := decodeEndRecord(tx.Bucket(bucketEnd).Get(endRecordKey), seg, uint64(tx.ID()))
		return err
	}))
}

// findLosses returns the groups that have lost entries. A replay learns which entries a log must
// hold from the state records that begin the next segment. So findLosses makes up such a segment
// from the frozen state, and has the replay align itself with it. A group whose log then has a hole
// has lost entries.
//
// rotateEarly is true if the end of the log has damage that the state records of a real new segment
// would repair.
func (f *frozenLog) findLosses(r *replay) (lost []loss, rotateEarly bool) {
	// The replay has ended with damage that may concern some groups (suspects) or all of them
	// (allSuspect), or with an unreadable last file.
	rotateEarly = len(r.suspects) > 0 || r.allSuspect != nil || r.lastFileDamage != nil
	// Make up the beginning of a next segment: its marker, which lists the groups, and their state
	// records.
	virtual := &segment{num: math.MaxUint32}
	m := marker{version: formatVersion, segment: virtual.num, base: f.next}
	records := stateValues{}
	for id, rec := range f.records {
		m.groups = append(m.groups, id)
		records[string(groupKey(id))] = encodeGroupRecord(virtual.num, &rec)
	}

	slices.Sort(m.groups)
	r.align(virtual, &m, records)
	for id, g := range r.groups {
		at, hasHole := g.hole()
		// Report a hole only for a group that existed at the freeze, and was not quarantined then.
		if live := f.groups[id]; hasHole && live != nil && f.records[id].quarantineReason == "" {
			lost = append(lost, loss{group: live, at: at, err: r.whyUntrusted(g)})
		}
	}
	return lost, rotateEarly
}

// loss names a group's first missing entry.
type loss struct {
	group *group
	at    wire.Index
	err   error
}

// quarantineLost quarantines the groups in lost and returns their errors. It skips a group that was
// meanwhile dropped, quarantined, or compacted past the loss.
func (s *Store) quarantineLost(lost []loss) map[wire.GroupID]error {
	out := map[wire.GroupID]error{}
	if len(lost) == 0 {
		return out
	}

	s.writing.Lock() // guards changes to the index
	defer s.writing.Unlock()
	s.mu.Lock()
	for _, l := range lost {
		g := l.group
		if s.mu.groups[g.id] != g || g.openErr != nil || g.scrubErr != nil || l.at < g.first {
			continue
		}
		g.scrubErr, out[g.id] = l.err, l.err
		// Forget where the group's entries are (spans). A file is removed only when no entry is
		// counted in it, and these entries must not keep their files for ever.
		for i := range g.spans {
			release(s.writer.counts, g.spans[i].segment)
		}
		g.spans = nil
	}

	s.mu.Unlock()
	if len(out) > 0 && !s.isClosed() {
		// Keep hard links to the files, for a manual recovery. No commit can have removed one yet.
		s.linkDamagedFiles(s.writer.oldestFirst)
	}
	for id, err := range out {
		s.opts.Events(Quarantined{Group: id, Err: err})
	}
	return out
}
