package raft

import (
	"errors"
	"fmt"
	"sort"

	"flotilla/internal/util/assert"
	"flotilla/raft/wire"
)

// raftLog is a group's whole log: the part on disk, read through a LogReader, and a tail in memory.
// It does no writing itself. A new entry goes through these steps:
//
//  1. append puts it into the tail.
//  2. unsaved returns it, to be written to disk, and issue records that the write has begun. Each
//     write is a batch, named by a Token. Tokens rise, and batches become durable in that order.
//  3. persisted records that the batch is on disk.
//  4. release drops the entry from the tail. From then on it is read from the disk.
//
// So the log's indexes are ordered:
//
//	tailOffset <= durable <= submitted <= last
//
// Entries after tailOffset are in memory. Entries up to durable are on disk. Entries up to
// submitted are on disk or being written. As an exception, when a snapshot has replaced the log
// (reset), durable is 0 until that replacement is on disk.
//
// For example, with tailOffset 4, durable 6, submitted 8 and last 9:
//
//	index      ... 3  4 | 5  6    | 7  8          | 9
//	in memory  no       | yes     | yes           | yes
//	on disk    yes      | yes     | being written | not yet (unsaved)
//
// No element of the tail's array is written twice, so messages and updates share slices of it
// without copying. After a truncation, or to reclaim space, the tail moves to a new array.
//
// The numbers in assertions, such as I4, are those of the invariants in doc.go.
type raftLog struct {
	reader LogReader
	// tail[i] is the entry at index tailOffset+1+i. tailOffsetTerm is the term of the entry at
	// tailOffset.
	tail           []wire.Entry
	tailOffset     wire.Index
	tailOffsetTerm wire.Term
	bytes          int // sum of sizes in tail
	// releasedBytes is the size of the entries that release has dropped, but that tail's array
	// still keeps alive.
	releasedBytes int
	spareCapacity int // the spare capacity, in entries, that grow has chosen last

	// snapshotIndex is the index of the last snapshot that has replaced the log since it was
	// opened, or 0. Entries up to it that reader still has are obsolete.
	snapshotIndex wire.Index
	resetPending  bool // reset was called, and no batch has been issued since

	durable   wire.Index
	submitted wire.Index
	batches   []logBatch // the writes in flight, by rising token
}

// logBatch is one write in flight. It makes the entries up to last durable; a truncation
// lowers last.
type logBatch struct {
	token Token
	last  wire.Index
}

// openLog returns a log that consists of the entries on disk, with an empty tail.
func openLog(r LogReader) (raftLog, error) {
	first, last := r.Bounds()
	if first == 0 || last+1 < first {
		return raftLog{}, fmt.Errorf("%w: log from %d to %d", ErrInconsistent, first, last)
	}
	term, err := r.Term(last)
	if err != nil {
		return raftLog{}, fmt.Errorf("term of last entry %d: %w", last, err)
	}
	return raftLog{
		reader:         r,
		tailOffset:     last,
		tailOffsetTerm: term,
		durable:        last,
		submitted:      last,
	}, nil
}

// first returns the index at which the log begins.
func (l *raftLog) first() wire.Index {
	first, _ := l.reader.Bounds()
	return max(first, l.snapshotIndex+1)
}

// last returns the last index.
func (l *raftLog) last() wire.Index { return l.tailOffset + wire.Index(len(l.tail)) }

func (l *raftLog) lastTerm() wire.Term {
	if n := len(l.tail); n > 0 {
		return l.tail[n-1].Term
	}
	return l.tailOffsetTerm
}

// term returns the term of the entry at i, or 0 for i = 0. Its errors are those of LogReader.
func (l *raftLog) term(i wire.Index) (wire.Term, error) {
	switch {
	case i > l.last():
		return 0, wire.ErrUnavailable
	case i > l.tailOffset:
		return l.tail[i-l.tailOffset-1].Term, nil
	case i == l.tailOffset:
		return l.tailOffsetTerm, nil
	case i < l.snapshotIndex:
		return 0, wire.ErrCompacted
	}
	return l.reader.Term(i)
}

// matches reports whether the log holds an entry of term t at i. Two logs that both do are equal up
// to i (thesis section 3.5).
func (l *raftLog) matches(i wire.Index, t wire.Term) (bool, error) {
	got, err := l.term(i)
	if errors.Is(err, wire.ErrUnavailable) || errors.Is(err, wire.ErrCompacted) {
		return false, nil
	}
	return err == nil && got == t, err
}

// upToDate reports whether a log that ends with an entry of term t at i holds at least what this
// one does (thesis section 3.6.1).
func (l *raftLog) upToDate(i wire.Index, t wire.Term) bool {
	return t > l.lastTerm() || (t == l.lastTerm() && i >= l.last())
}

// lastWithTermAtMost returns the highest index in [lo, hi] whose entry's term is at most t, and
// that entry's term. If there is no such index, it returns lo and its term. Terms never fall along
// a log, so it uses a binary search. That takes only a few reads, even if a follower's log differs
// from the leader's in many entries.
func (l *raftLog) lastWithTermAtMost(lo, hi wire.Index, t wire.Term) (wire.Index, wire.Term, error) {
	var failed error
	// n is the number of entries after lo whose term is at most t.
	n := sort.Search(int(hi-lo), func(k int) bool {
		got, err := l.term(lo + 1 + wire.Index(k))
		if err != nil && failed == nil {
			failed = err
		}
		return err != nil || got > t
	})
	at := lo + wire.Index(n)
	if failed != nil {
		return 0, 0, fmt.Errorf("search term %d in (%d, %d]: %w", t, lo, hi, failed)
	}
	term, err := l.term(at)
	return at, term, err
}

// slice returns a prefix of the entries in [lo, hi): at least one, then as many as fit in maxBytes.
// They come either all from the disk or all from memory. Entries from the disk are appended to dst.
// Entries from memory are returned as a slice of the tail, without a copy and without dst.
func (l *raftLog) slice(dst []wire.Entry, lo, hi wire.Index, maxBytes int) ([]wire.Entry, error) {
	assert.That(lo < hi && hi <= l.last()+1, "I4: slice outside the log")
	if lo <= l.snapshotIndex {
		return dst, wire.ErrCompacted
	}
	if lo <= l.tailOffset {
		entries, err := l.reader.Entries(dst, lo, min(hi, l.tailOffset+1), maxBytes)
		if err != nil {
			return dst, fmt.Errorf("read entries [%d, %d): %w", lo, min(hi, l.tailOffset+1), err)
		}
		assert.That(
			len(entries) > len(dst) && entries[len(dst)].Index == lo,
			"I4: reader answers other entries than asked for",
		)
		return entries, nil
	}

	part := l.tail[lo-l.tailOffset-1 : hi-l.tailOffset-1]
	n, bytes := 0, 0
	for n < len(part) && (n == 0 || bytes+part[n].Size() <= maxBytes) {
		bytes += part[n].Size()
		n++
	}
	return part[:n:n], nil
}

// append puts entries after the last one.
func (l *raftLog) append(entries []wire.Entry) {
	if cap(l.tail)-len(l.tail) < len(entries) {
		l.grow(len(entries))
	}
	for i := range entries {
		l.appendOne(entries[i])
	}
}

// appendOne puts one entry after the last one.
func (l *raftLog) appendOne(e wire.Entry) {
	assert.That(e.Index == l.last()+1, "I4: gap before an appended entry")
	assert.That(e.Term >= l.lastTerm(), "I4: term falls along the log")
	if len(l.tail) == cap(l.tail) {
		l.grow(1)
	}
	l.tail = append(l.tail, e)
	l.bytes += e.Size()
}

// grow moves the tail to a new array, with capacity for at least n more entries. The spare capacity
// doubles with each move, so a busy log moves seldom. But an array keeps the data of all its
// entries alive, including released ones. So the capacity is halved instead if the old array held
// more than maxReleasedBytes.
func (l *raftLog) grow(n int) {
	if l.releasedBytes+l.bytes > maxReleasedBytes {
		l.spareCapacity /= 2
	} else {
		l.spareCapacity *= 2
	}
	l.spareCapacity = min(max(l.spareCapacity, minTailEntries), maxTailEntries)
	array := make([]wire.Entry, len(l.tail), len(l.tail)+max(l.spareCapacity, n))
	copy(array, l.tail)
	l.tail, l.releasedBytes = array, 0
}

// shrink frees the array of an empty tail. It is called once per tick. Even a small array keeps the
// data of released entries alive. On a follower, that data is a part of the received network
// frames, so those stay alive too.
func (l *raftLog) shrink() {
	if len(l.tail) == 0 {
		l.tail, l.releasedBytes, l.spareCapacity = nil, 0, 0
	}
}

// truncate removes the entries from i on. Batches in flight may still be writing the removed
// entries, so truncate lowers the last index that each batch makes durable. Otherwise the end of an
// old write would mark a new entry at the same index as durable.
func (l *raftLog) truncate(i wire.Index) error {
	assert.That(i > 0 && i <= l.last(), "I4: truncation outside the log")
	keep := i - 1
	// If the cut lies in the part on disk, the whole tail goes.
	if keep < l.tailOffset {
		term, err := l.reader.Term(keep)
		if err != nil {
			return fmt.Errorf("term of entry %d, before a conflict: %w", keep, err)
		}
		l.tail, l.bytes, l.releasedBytes = nil, 0, 0
		l.tailOffset, l.tailOffsetTerm = keep, term
	} else {
		for j := keep - l.tailOffset; j < wire.Index(len(l.tail)); j++ {
			l.bytes -= l.tail[j].Size()
		}
		// Limit the capacity too, so that the next append moves to a new array instead of
		// overwriting the removed entries, which may be shared.
		n := keep - l.tailOffset
		l.tail = l.tail[:n:n]
	}

	l.durable = min(l.durable, keep)
	l.submitted = min(l.submitted, keep)
	for k := range l.batches {
		l.batches[k].last = min(l.batches[k].last, keep)
	}
	return nil
}

// reset empties the log for an installed snapshot, which ends with the entry of term t at i. The
// batches in flight still write entries of the old log, so their completion must not raise durable.
func (l *raftLog) reset(i wire.Index, t wire.Term) {
	assert.That(i > l.snapshotIndex, "I18: the log goes back to an earlier snapshot")
	l.tail, l.bytes, l.releasedBytes = nil, 0, 0
	l.tailOffset = i
	l.tailOffsetTerm = t
	l.snapshotIndex = i
	l.resetPending = true
	l.durable, l.submitted = 0, i
	for k := range l.batches {
		l.batches[k].last = 0
	}
}

// unsaved returns the entries that have not been submitted for writing yet.
func (l *raftLog) unsaved() []wire.Entry {
	part := l.tail[l.submitted-l.tailOffset:]
	return part[:len(part):len(part)]
}

// issue records that the unsaved entries are being written under t.
func (l *raftLog) issue(t Token) {
	assert.That(len(l.batches) == 0 || l.batches[len(l.batches)-1].token < t, "I15: tokens do not rise")
	l.submitted, l.resetPending = l.last(), false
	l.batches = append(l.batches, logBatch{token: t, last: l.submitted})
}

// persisted records that every batch up to and including t is durable.
func (l *raftLog) persisted(t Token) {
	n := 0
	for n < len(l.batches) && l.batches[n].token <= t {
		l.durable = max(l.durable, l.batches[n].last)
		n++
	}
	l.batches = append(l.batches[:0], l.batches[n:]...)
	assert.That(
		l.tailOffset <= max(l.durable, l.snapshotIndex) && l.durable <= l.submitted && l.submitted <= l.last(),
		"I7: log marks out of order",
	)
}

// tokenFor returns the token of the batch that makes the entry at i durable, or 0 if it is durable
// already. If the entry is in no batch yet, it returns next, the token that the next batch
// will get.
func (l *raftLog) tokenFor(i wire.Index, next Token) Token {
	if i <= l.durable {
		return 0
	}
	for _, b := range l.batches {
		if b.last >= i {
			return b.token
		}
	}
	return next
}

// release drops the entries up to i from memory.
func (l *raftLog) release(i wire.Index) {
	if i <= l.tailOffset {
		return
	}
	assert.That(i <= l.durable, "I7: entry released from memory before it is durable")
	n := i - l.tailOffset
	for j := range n {
		size := l.tail[j].Size()
		l.bytes -= size
		l.releasedBytes += size
	}
	l.tailOffsetTerm = l.tail[n-1].Term
	l.tailOffset = i
	l.tail = l.tail[n:]
}
