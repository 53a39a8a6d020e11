package logstore

import (
	"math"
	"slices"

	"flotilla/raft/wire"
)

// The log is a series of files, the segments, which all groups share. Each commit appends one blob
// to the newest segment, with a record for each group's update. An entry is live until it is
// compacted, superseded or dropped with its group.
//
// Files are removed oldest first, and only when they have no live entry. So the few old entries of
// one idle group would keep that file and every later one. Draining prevents this:
//
//   1. chooseDrain decides whether the oldest segment is worth draining, and when.
//   2. Each later commit carries, beside its own updates, copies of some of that segment's live
//      entries (appendDrained). The copies are called moved entries.
//   3. Once nothing in the segment is live, its file can be removed.
//
// The index knows the live entries as spans. A span is a run of one group's entries that lie
// together in one segment.

// drainState is a drain in progress.
type drainState struct {
	segment *segment
	groups  []wire.GroupID // the groups that may still have entries in segment, ascending
}

// chooseDrain starts draining the oldest segment if there is a reason to, and that segment is not
// the one being written. There are three reasons:
//   - A call of Store.Reclaim has asked for disk space (reclaiming).
//   - The segment is nearly empty, so draining it is cheap. Such a drain may wait (drainDelay).
//   - The log holds more than twice its live data plus three full files (RotateBytes each).
//
// The last rule bounds the space used. At least half of such a log is dead, so on average draining
// copies at most one byte for each byte that it frees.
func (s *Store) chooseDrain() {
	w := &s.writer
	w.drain, w.chooseDrainAt = nil, 0
	if len(w.oldestFirst) == 0 || w.oldestFirst[0] == w.active {
		return
	}
	oldest := w.oldestFirst[0]
	use := s.measureUsage()
	// Nearly empty means that the live entries take at most a sixteenth of a full file, or a
	// quarter of what was written to this one.
	nearlyEmpty := use.liveInOldest <= s.opts.RotateBytes/16 || use.liveInOldest <= oldest.blobBytes/4
	logTooLarge := use.total > 2*use.live+3*s.opts.RotateBytes
	if !w.reclaiming && !logTooLarge {
		if !nearlyEmpty {
			return
		}
		if delay := s.drainDelay(oldest, use); delay > 0 {
			w.chooseDrainAt = s.stats.blobBytes.Load() + uint64(delay)
			return
		}
	}
	slices.Sort(use.groupsInOldest)
	w.drain = &drainState{segment: oldest, groups: use.groupsInOldest}
	s.opts.Events(Draining{Generation: oldest.num, LiveBytes: use.liveInOldest})
}

// drainDelay returns by how many bytes the log should grow before chooseDrain looks again at
// oldest, which is nearly empty. It returns 0 if the drain should begin now.
//
// The live entries of a segment that has just filled up are mostly the newest of a busy group, and
// that group's next snapshot makes them dead. Copying them would add up to a quarter to all that
// the log writes. So the drain waits until one commit can copy what is left, or until the log has
// grown by half the segment. If the writes end before that, Store.Shrink drains the segment.
func (s *Store) drainDelay(oldest *segment, use logUsage) int64 {
	// A segment that is not full was ended by a start, a scrub or Reclaim, and not by a busy group.
	if oldest.bytes < s.opts.RotateBytes || use.liveInOldest <= moveBytesPerCommit {
		return 0
	}
	grown := use.total - oldest.blobBytes
	return min(max(oldest.blobBytes/2-grown, 0), s.opts.RotateBytes/drainChecksPerSegment)
}

// drainDelayIsOver reports whether a drain has waited, and chooseDrain should look again.
func (s *Store) drainDelayIsOver() bool {
	at := s.writer.chooseDrainAt
	return at != 0 && s.stats.blobBytes.Load() >= at
}

// logUsage says how much of the log is live. Sizes are in bytes.
type logUsage struct {
	total          int64          // the whole log, including dead entries
	live           int64          // the live entries of the whole log
	liveInOldest   int64          // the live entries of the oldest segment
	groupsInOldest []wire.GroupID // the groups that have live entries in the oldest segment
}

func (s *Store) measureUsage() (use logUsage) {
	w := &s.writer
	for id, g := range s.mu.groups {
		inOldest := false
		for i := range g.spans {
			n := int64(g.spans[i].bytes)
			use.live += n
			if g.spans[i].segment == w.oldestFirst[0].num {
				use.liveInOldest += n
				inOldest = true
			}
		}
		if inOldest {
			use.groupsInOldest = append(use.groupsInOldest, id)
		}
	}

	for _, seg := range w.oldestFirst {
		use.total += seg.blobBytes
	}
	return use
}

// appendDrained continues the drain in progress, if there is one. It appends to recs, the records
// of the next commit, copies of about moveBytesPerCommit bytes of the segment's live entries.
func (s *Store) appendDrained(recs []record) []record {
	drain := s.writer.drain
	// The copies need more space before the old file can be removed. So draining pauses while the
	// disk is nearly full (lowSpace), unless Reclaim has asked for it.
	if drain == nil || (s.writer.lowSpace && !s.writer.reclaiming) {
		return recs
	}

	budget := moveBytesPerCommit
	for _, id := range drain.groups {
		if g := s.mu.groups[id]; g != nil {
			var err error
			recs, err = s.moveGroup(recs, g, drain.segment, &budget)
			if err != nil {
				// The entries cannot be read, so give up the drain and keep the file. The
				// background check of the files (the scrub) or the next start reports the damage.
				// The drain is tried again when the next segment begins.
				s.writer.drain = nil
				return recs
			}
		}
		if budget <= 0 {
			break
		}
		// Take a group off the list only when it had nothing left to move, which shows in the
		// untouched budget. A group whose last entries were just appended to recs stays for one
		// more commit, because this commit may be refused.
		if budget == moveBytesPerCommit {
			drain.groups = drain.groups[1:]
		}
	}
	return recs
}

// moveGroup appends records with g's entries in seg, and subtracts their size from budget. It stops
// when the budget is used up.
func (s *Store) moveGroup(recs []record, g *group, seg *segment, budget *int) ([]record, error) {
	for i := range g.spans {
		sp := g.spans[i]
		if sp.segment != seg.num {
			continue
		}
		if *budget <= 0 {
			break
		}

		entries, err := s.spanEntries(g.id, sp)
		if err != nil {
			return recs, s.wrapReadError(g.id, sp.first, err)
		}

		n := 0
		for n < len(entries) && (n == 0 || *budget > 0) {
			*budget -= entries[n].Size()
			n++
		}
		recs = appendMoved(recs, g.id, entries[:n])
	}
	return recs, nil
}

// appendMoved adds a record of moved entries, or extends the last record if the entries
// continue it.
func appendMoved(recs []record, id wire.GroupID, entries []wire.Entry) []record {
	if n := len(recs); n > 0 && recs[n-1].update.Group == id {
		last := &recs[n-1].update
		if last.Entries[len(last.Entries)-1].Index+1 == entries[0].Index {
			last.Entries = append(last.Entries, entries...)
			return recs
		}
	}
	return append(recs, record{moved: true, update: wire.LogUpdate{Group: id, Entries: entries}})
}

// spanEntries reads the entries of one span.
func (s *Store) spanEntries(id wire.GroupID, sp span) ([]wire.Entry, error) {
	s.mu.RLock()
	// locate finds the segment of each span, and keeps its file open until the release below.
	located := &s.locate([]span{sp})[0]
	s.mu.RUnlock()
	defer located.segment.source.release()
	c := collector{id: id, lo: sp.first, hi: sp.end(), maxBytes: math.MaxInt}
	err := c.read(located)
	return c.entries, err
}
