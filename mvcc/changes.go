package mvcc

import (
	"bytes"
	"math"

	"flotilla/internal/format/mvccwire"
)

// Event is one change of one key. Its bytes stay valid and must not be changed.
type Event struct {
	Key      []byte
	Revision int64
	Deleted  bool
	KV       []byte // an mvccpb.KeyValue; for a deletion, key and revision
	// Prev is the encoded key and value as they were at the previous revision. It is nil if the key
	// did not exist then, if that revision is compacted, or if the reader did not ask for it.
	Prev []byte
}

// eventOverhead is the memory, in bytes, that an Event takes in a growing list, without KV
// and Prev.
const eventOverhead = 128

// Changes is a part of a keyspace's history.
//
// The history is stored as records, one for each change of a key. A record's position is its
// revision and its number within that revision (sub). Its "pair" is the encoded key and value. A
// compaction makes the history before the compact revision (Compacted) unreadable to clients. The
// sweep then removes the obsolete records from the file, in the background and a little later.
//
// There are three ways to read the history. Machine.Changes returns nothing from before the compact
// revision. Machine.Tail also reads what the sweep has not removed yet. Machine.Slice is like Tail,
// but can split a large revision into pieces of bounded size.
//
// All three go through readHistory and fill a Slice, which embeds Changes. They read from a draft,
// which is one goroutine's consistent view of the keyspace. d.Revision is its current revision, and
// d.Compacted its compact revision.
type Changes struct {
	Events    []Event // the events of whole revisions, in order
	Through   int64   // no event up to this revision is missing; at most Revision
	Revision  int64   // the keyspace's current revision
	Compacted int64   // if not 0, the compact revision: the read began before it, and has no Events
}

// Changes returns the events at revision from and later. It returns only whole revisions, and stops
// after the one with which the events reach maxBytes, however large that revision is. withPrev asks
// for Event.Prev. If from is in the future, Changes does not open the keyspace's file.
func (m *Machine) Changes(from int64, maxBytes int, withPrev bool) (Changes, error) {
	return m.wholeRevisions(from, maxBytes, withPrev, func(d *draft) int64 { return d.Compacted })
}

// Tail is like Changes, but is meant for a reader that follows the writes closely. Such a reader
// must not fail because a compaction comes right after a write. So Tail also returns compacted
// history that this replica still has. A replica keeps compacted history for at least two seconds.
func (m *Machine) Tail(from int64, maxBytes int, withPrev bool) (Changes, error) {
	return m.wholeRevisions(from, maxBytes, withPrev, (*draft).oldestWatchable)
}

// oldestWatchable returns the oldest revision that a watch can resume from. That is the revision up
// to which the sweep removes history from the file, and it lags behind the compact revision.
func (d *draft) oldestWatchable() int64 { return d.sweep.goal }

// eachChange calls yield for each record from the position from through the revision through, until
// yield returns false. oldest is the first revision that the reader may see. If revisions are
// missing in between, eachChange stops before the gap, and sets s.Through and s.Compacted
// accordingly.
func (d *draft) eachChange(s *Slice, from position, oldest, through int64, yield func(record) bool) {
	// A recovery from the loss of replicas, or the promotion of a copy whose source is lost, makes
	// the revision jump by a large step, and compacts at the new revision. The slice s must end
	// before such a jump, and the skipped revisions must be reported as compacted. A watcher may
	// have seen events with those revisions at the lost replicas, or at the source, and must not go
	// on as if it had missed nothing.
	//
	// gapless is the revision up to which none is missing. It starts at the last revision that the
	// reader has seen any part of: from.revision if the read begins in the middle of it, and
	// otherwise the one before. keepGoing is false once yield has asked to stop.
	gapless := max(from.revision-boolToInt(from.sub == 0), oldest, 1)
	keepGoing := true
	d.eachRecord(from, through, func(r record) bool {
		// Stop at a jump: revisions are missing before r, below the compact revision.
		if r.revision > gapless+1 && gapless+1 < d.Compacted {
			return false
		}
		gapless, keepGoing = max(gapless, r.revision), yield(r)
		return keepGoing
	})
	// If a jump has ended the scan, end the slice before it. If the reader stands right at the
	// jump, tell it that the history is compacted. For example, the revision has jumped from 10 to
	// 1000. A read from 8 gets the revisions 8 to 10, and Through is 10. The next read, from 11,
	// gets no events, and Compacted is 1000.
	if keepGoing && gapless < through && gapless+1 < d.Compacted {
		s.Through = gapless
		if gapless < from.revision {
			s.Compacted = d.Compacted
		}
	}
}

// wholeRevisions implements Changes and Tail. They differ only in the function oldest, which
// returns the first revision that may be read.
func (m *Machine) wholeRevisions(from int64, maxBytes int, withPrev bool, oldest func(*draft) int64) (Changes, error) {
	s, err := m.readHistory(from, oldest, func(d *draft, s *Slice, from, oldest int64) {
		d.eachChange(s, position{from, 0}, oldest, d.Revision, func(r record) bool {
			// maxBytes counts down. Once it is used up, stop at the start of the next revision.
			if n := len(s.Events); maxBytes <= 0 && n > 0 && r.revision > s.Events[n-1].Revision {
				s.Through = r.revision - 1
				return false
			}
			// Leave out the records that a compaction at oldest removes, even if they are still in
			// the file.
			if d.survives(r, oldest) {
				e := d.peekEvent(r, r.decode(), withPrev && r.revision > oldest).cloneEvent()
				s.Events = append(s.Events, e)
				maxBytes = max(maxBytes, 0) - len(e.KV) - len(e.Prev)
			}
			return true
		})
	})
	return s.Changes, err
}

// SliceQuery asks for a part of the history of a bounded size.
type SliceQuery struct {
	// The slice begins in revision From, after the first Skip changes of that revision. Skip is 0,
	// or the Rest of the previous slice.
	From, Skip int64
	// MaxBytes bounds the memory of the events.
	MaxBytes int
	// Wants reports whether a change belongs in the slice (event), and whether its Event.Prev is to
	// be set (prev). It must not keep key.
	Wants func(key []byte, deleted bool) (event, prev bool)
	// PrefetchPrev says that Wants asks for nearly every Event.Prev. In a large file, their reads
	// are then started together.
	PrefetchPrev bool
	// Ranges, if set, are the only keys that the reader is interested in. Machine.Slice then tries
	// to find their changes through the index, and to leap over those of all other keys (leap.go).
	// If that succeeds, it sets Slice.Leapt. If it would take too long, the result is an ordinary
	// slice of a few KiB at most.
	Ranges []KeyRange
}

// Slice is the answer to a SliceQuery. It holds either whole revisions or a part of one revision.
// It holds a part if the query's Skip or the slice's Rest is not 0. All replicas number the changes
// of a revision alike, so another replica can go on where one has stopped.
type Slice struct {
	Changes
	// If Rest is not 0, the slice ends within a revision. Rest is the number of that revision's
	// changes that have been covered so far, which is the Skip of the next query. Through is then
	// the revision before.
	Rest int64
	// If Need is not 0, the slice is empty because the first event alone exceeds MaxBytes. Need is
	// the size of that event in bytes.
	Need int
	// Leapt says that the slice has only changes of the query's Ranges.
	Leapt bool
}

// A slice scans at most scanFactor times MaxBytes of records. That bounds its time if few changes
// are wanted.
const scanFactor = 2

// Slice is like Tail, but keeps strict bounds on memory and time. It may split a revision, because
// one revision can delete millions of keys or gigabytes of values. Watches read their events
// with it.
func (m *Machine) Slice(q SliceQuery) (Slice, error) {
	return m.readHistory(q.From, (*draft).oldestWatchable, func(d *draft, s *Slice, from, oldest int64) {
		// A slice that continues a split revision ends with that revision.
		through := d.Revision
		if q.Skip > 0 {
			through = from
		}

		s.Through = through

		// Try to find the changes of the ranges in the index, instead of scanning all records.
		var found []position
		if len(q.Ranges) > 0 && q.Skip == 0 {
			found, s.Leapt = d.findChanges(q.Ranges, from, q.MaxBytes)
			if !s.Leapt {
				q.MaxBytes = min(q.MaxBytes, fallbackBytes)
			}
		}

		filler := sliceFiller{
			draft:     d,
			slice:     s,
			wants:     q.Wants,
			start:     position{from, q.Skip},
			oldest:    oldest,
			bytesLeft: q.MaxBytes,
			// The min keeps the product from overflowing.
			scanLeft: scanFactor * min(q.MaxBytes, math.MaxInt/scanFactor),
		}
		if s.Leapt {
			d.eachRecordAt(found, filler.add)
			return
		}
		if q.PrefetchPrev && d.data.Stored.IsLarge() {
			d.prefetchPrevious(filler.start, through, q.MaxBytes)
		}
		d.eachChange(s, filler.start, oldest, through, filler.add)
	})
}

// prefetchPrevious starts reading the previous records for a slice of maxBytes that begins at from.
// It takes each to be as large as the record that has replaced it. Those lie anywhere in the file.
// Read one by one from a disk, they would come more slowly than a busy keyspace writes, and its
// watches would fall ever further behind.
func (d *draft) prefetchPrevious(from position, through int64, maxBytes int) {
	d.eachRecord(from, through, func(r record) bool {
		maxBytes -= eventOverhead + 2*len(r.pair)
		if maxBytes >= 0 {
			d.prefetchRecord(r.previous)
		}
		return maxBytes >= 0
	})
}

// sliceFiller turns records into the events of a slice, until one of its two budgets is used up.
type sliceFiller struct {
	draft  *draft
	slice  *Slice
	wants  func(key []byte, deleted bool) (event, prev bool) // see SliceQuery.Wants
	start  position                                          // where the slice begins
	oldest int64                                             // the first readable revision

	bytesLeft int // the budget for the memory of the events
	scanLeft  int // the budget for the bytes of the records that are read, wanted or not
}

// add takes one record into the slice, and reports whether the slice has room for more.
func (f *sliceFiller) add(r record) bool {
	d, s := f.draft, f.slice
	// The first record is exempt from the scan limit, so that the reader always advances.
	isFirst := r.position == f.start
	f.scanLeft -= len(r.pair) + int(recordOverhead)
	if f.scanLeft < 0 && !isFirst {
		s.cutBefore(r.position, f.start.revision)
		return false
	}

	kv := r.decode()
	wanted, withPrev := f.wants(kv.Key, r.deleted)
	if !wanted || !d.survives(r, f.oldest) {
		return true
	}

	e := d.peekEvent(r, kv, withPrev && r.revision > f.oldest)
	size := eventOverhead + len(e.KV) + len(e.Prev)
	f.bytesLeft -= size
	if f.bytesLeft >= 0 {
		s.Events = append(s.Events, e.cloneEvent())
		return true
	}

	if isFirst {
		// Not even the first event fits. Tell the reader how much it must allow.
		s.Through, s.Need = f.start.revision-1, size
	} else {
		s.cutBefore(r.position, f.start.revision)
	}
	return false
}

// cutBefore ends the slice before the change at p. from is the revision in which the slice began.
// Only that revision may be split, so if p lies in a later one, all of that revision is left to the
// next slice.
func (s *Slice) cutBefore(p position, from int64) {
	s.Through = p.revision - 1
	if p.revision == from {
		s.Rest = p.sub
		return
	}
	n := len(s.Events)
	for n > 0 && s.Events[n-1].Revision == p.revision {
		n--
	}
	clear(s.Events[n:])
	s.Events = s.Events[:n]
}

// readHistory calls fill to read the events from revision from on. If that revision is in the
// future, or before the one that oldest returns, it returns a slice without events instead.
func (m *Machine) readHistory(
	from int64,
	oldest func(*draft) int64,
	fill func(d *draft, s *Slice, from, oldest int64),
) (s Slice, err error) {
	if now := m.view.Load().Revision; from > now {
		return Slice{Through: now, Revision: now}, m.failure()
	}
	from = max(from, 1)
	err = m.read(func(d *draft) error {
		s.Through, s.Revision = d.Revision, d.Revision
		if from < oldest(d) {
			s.Through, s.Compacted = from-1, d.Compacted
			return nil
		}

		// Setting Once makes the reads bypass the cache, which all keyspaces share. A long history
		// would push their keys out of it.
		d.data.Once = true
		fill(d, &s, from, oldest(d))
		return nil
	})
	if err != nil {
		return Slice{}, err
	}
	return s, nil
}

// peekEvent returns the event of r, whose pair is kv. Its bytes are valid until the next use of d.
func (d *draft) peekEvent(r record, kv mvccwire.KeyValue, withPrev bool) Event {
	e := Event{Revision: r.revision, Deleted: r.deleted, KV: r.pair}
	if r.deleted {
		d.pair = mvccwire.KeyValue{Key: kv.Key, ModRevision: r.revision}.Append(d.pair[:0])
		e.KV = d.pair
	}
	// A key that was created in this revision has no previous pair.
	if !withPrev || kv.CreateRevision == r.revision {
		return e
	}

	// r.previous is the position of the key's previous change. A transaction may change a key
	// several times, so go back to its first change in this revision.
	for r.previous.revision == e.Revision {
		r = d.peekRecord(r.previous)
	}
	// The record before that has the previous pair, unless it is a deletion. A deletion may also be
	// missing, because the sweep has removed it.
	if value := d.peek(recordKey(d.key[:0], r.previous)); value != nil {
		if before := readRecord(d.key, value); !before.deleted {
			e.Prev = before.pair
		}
	}
	return e
}

// cloneEvent returns an event from peekEvent with its own copy of the bytes, and with its key.
func (e Event) cloneEvent() Event {
	e.KV, e.Prev = bytes.Clone(e.KV), bytes.Clone(e.Prev)
	e.Key = record{pair: e.KV}.decode().Key
	return e
}
