package history

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"
)

// retention is how long a WriteLog keeps a write after an acknowledged write has replaced it. A put
// with an unknown outcome may be applied late. If it has been dropped by then, its value looks like
// one that nobody put. No fault delays a request for nearly so long.
const retention = 5 * time.Minute

// WriteLog records the puts of a workload, so that CheckRead can tell which values a key may hold.
// Keys may be put again and again but are never deleted. Old writes are dropped, so its size
// follows the number of keys and not the length of the run.
//
// The zero value is for keys that do not exist yet. It is safe for concurrent use.
type WriteLog struct {
	mu     sync.Mutex
	keys   map[string][]*Write
	counts [3]int     // by Outcome
	lost   [][2]int64 // the arguments of Lose
}

// Write is one put, and what its client knows of it.
type Write struct {
	Value      string
	Begin, End time.Time
	Outcome    Outcome
	Revision   int64
}

// Item is what a read found under a key. The zero value says that there was nothing.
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

// Lose records that the revisions above final and below next are lost, and that the cluster has
// announced this. No read has to find the writes of those revisions, even if they are acknowledged
// after this call.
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

// newestBefore returns the index of the write with the highest revision among those acknowledged
// before t and not lost, or -1.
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

// CheckRead checks a linearizable read. It must return a value that was put and not refused. Its
// revision must be at least that of every put of the key that was acknowledged before the read
// began. An acknowledged value must have the acknowledged revision.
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
