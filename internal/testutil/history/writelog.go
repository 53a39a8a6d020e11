package history

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"
)

// retention is how long a WriteLog keeps a write after an acknowledged write has replaced it. It
// must exceed the longest delay of a request, because a put with an unknown outcome may be applied
// late. If the WriteLog had dropped that put by then, a read of its value would be reported as a
// value that nobody has put. No injected fault delays a request for nearly so long.
const retention = 5 * time.Minute

// WriteLog checks that the reads of a test workload see the right writes.
//
// The workload calls Put before it sends a put, and reports the outcome afterwards: OK if the put
// was acknowledged, Refused if it was certainly not applied, and Unknown otherwise. CheckRead then
// compares the result of a read with the recorded puts of its key. It finds a put by its value, so
// every put of a key must have another value. Keys may be put again and again but are never
// deleted.
//
// Old writes are dropped, so the log's size depends on the number of keys and not on the length of
// the run.
//
// The zero value is an empty log, for a workload whose keys do not exist yet. A WriteLog is safe
// for concurrent use.
type WriteLog struct {
	mu     sync.Mutex
	keys   map[string][]*Write
	counts [3]int     // the number of ended puts, indexed by Outcome
	lost   [][2]int64 // the ranges of lost revisions, without their two ends
}

// Write is one put, and what its client knows of it.
type Write struct {
	Value      string
	Begin, End time.Time
	Outcome    Outcome
	Revision   int64
}

// Item is what a read found under a key. The zero value says that the key did not exist.
type Item struct {
	Value    string
	Revision int64
}

// Put records a put that is about to be sent. The caller reports its outcome to done.
func (l *WriteLog) Put(key, value string) (done func(o Outcome, revision int64)) {
	w := &Write{Value: value, Begin: time.Now(), Outcome: Unknown}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.keys == nil {
		l.keys = map[string][]*Write{}
	}

	l.keys[key] = append(l.keys[key], w)
	return func(o Outcome, revision int64) {
		l.mu.Lock()
		defer l.mu.Unlock()
		w.End = time.Now()
		w.Outcome = o
		w.Revision = revision
		l.counts[o]++
		// Find the newest write that was acknowledged more than retention ago, and drop the writes
		// before it. The later ones stay, because a read that is under way may still return them.
		if i := l.newestBefore(key, w.End.Add(-retention)); o == OK && i > 0 {
			l.keys[key] = slices.Delete(l.keys[key], 0, i)
		}
	}
}

// Lose records that the cluster has announced the loss of the revisions between final and next. For
// example, Lose(10, 14) means the revisions 11 to 13. Reads need not find the writes of those
// revisions, even if the writes are acknowledged after this call.
func (l *WriteLog) Lose(final, next int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.lost = append(l.lost, [2]int64{final, next})
}

func (l *WriteLog) isLost(revision int64) bool {
	return slices.ContainsFunc(l.lost, func(span [2]int64) bool {
		return span[0] < revision && revision < span[1]
	})
}

// newestBefore returns the index in l.keys[key] of the write with the highest revision, among those
// that were acknowledged before t and are not lost. It returns -1 if there is none.
func (l *WriteLog) newestBefore(key string, t time.Time) int {
	writes, newest := l.keys[key], -1
	for i, w := range writes {
		eligible := w.Outcome == OK && w.End.Before(t) && !l.isLost(w.Revision)
		if eligible && (newest < 0 || w.Revision > writes[newest].Revision) {
			newest = i
		}
	}
	return newest
}

// Counts returns how many of the puts that have ended were acknowledged, have an unknown outcome,
// or were refused.
func (l *WriteLog) Counts() (acked, unknown, refused int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.counts[OK], l.counts[Unknown], l.counts[Refused]
}

// Keys returns the keys that were put, whatever the outcome.
func (l *WriteLog) Keys() []string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Collect(maps.Keys(l.keys))
}

// Writes returns the writes of a key that are still kept, oldest first.
func (l *WriteLog) Writes(key string) (writes []Write) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, w := range l.keys[key] {
		writes = append(writes, *w)
	}
	return writes
}

// CheckRead checks the result of a linearizable read of key, which began at the given time. It
// returns an error unless all of these hold:
//   - The revision found is at least that of every put of the key that was acknowledged before the
//     read began.
//   - The value found, if there is one, comes from a put that was not refused.
//   - If that put was acknowledged, the revision found is the one in the acknowledgement.
func (l *WriteLog) CheckRead(began time.Time, key string, found Item) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	writes, newest := l.keys[key], l.newestBefore(key, began)
	source := slices.IndexFunc(writes, func(w *Write) bool { return w.Value == found.Value })
	var err error
	switch {
	case newest >= 0 && found.Revision < writes[newest].Revision:
		w := writes[newest]
		err = fmt.Errorf("%q was acknowledged at revision %d, %v before the read",
			w.Value, w.Revision, began.Sub(w.End))
	case found == Item{}:
		// The key does not exist, and the case above has found no put that the read had to see.
		return nil
	case source < 0:
		err = errors.New("nobody has put that")
	case writes[source].Outcome == Refused:
		err = ErrRefusedApplied
	case writes[source].Outcome == OK && writes[source].Revision != found.Revision:
		err = fmt.Errorf("that put was acknowledged at revision %d", writes[source].Revision)
	default:
		return nil
	}
	return fmt.Errorf("key %s gave %q at revision %d, but %w", key, found.Value, found.Revision, err)
}
