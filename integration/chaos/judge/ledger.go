package judge

import (
	"fmt"
	"slices"
	"sync"
	"time"
)

// memory is how long a ledger remembers a write that an acknowledged one has replaced. A write that is applied later than that is
// taken for one that nobody made. No fault holds a request back for nearly so long.
const memory = 5 * time.Minute

// Ledger knows what the long-lived keys of one group may hold. Keys are put again and again and never deleted, so its size follows
// the number of keys and not the length of the run. It is safe for concurrent use.
//
// A read must return a value that was put and not refused. Its revision must be at least that of every put of the key that was
// acknowledged before the read began. An acknowledged value must have the revision of its acknowledgement.
type Ledger struct {
	board *Board
	group string

	mu   sync.Mutex
	keys map[string][]*write
}

type write struct {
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

// NewLedger returns the ledger of a group whose keys do not exist yet.
func (b *Board) NewLedger(group string) *Ledger {
	return &Ledger{board: b, group: group, keys: map[string][]*write{}}
}

// Put notes a put that is about to be sent, with a value that no other has. The caller reports its outcome to ended.
func (l *Ledger) Put(key, value string) (ended func(o Outcome, revision int64)) {
	w := &write{Value: value, Begin: time.Now(), Outcome: Unknown}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.keys[key] = append(l.keys[key], w)
	return func(o Outcome, revision int64) {
		l.mu.Lock()
		defer l.mu.Unlock()
		switch w.End, w.Outcome, w.Revision = time.Now(), o, revision; o {
		case OK:
			// A write stays until its successor is old, since a read that is under way may still return it.
			if i := l.newestBefore(key, w.End.Add(-memory)); i > 0 {
				l.keys[key] = slices.Delete(l.keys[key], 0, i)
			}
		case Refused:
			l.board.Count(NothingRefused, 1)
		}
	}
}

// newestBefore returns the index of the write with the highest revision among those acknowledged before t, or -1.
func (l *Ledger) newestBefore(key string, t time.Time) int {
	writes, newest := l.keys[key], -1
	for i, w := range writes {
		if w.Outcome == OK && w.End.Before(t) && (newest < 0 || w.Revision > writes[newest].Revision) {
			newest = i
		}
	}
	return newest
}

// Read judges a linearizable read of one key at a node.
func (l *Ledger) Read(node int, began time.Time, key string, found Item) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.judge(Fresh, fmt.Sprintf("node %d", node), began, key, found)
}

// ReadAll judges a linearizable read of all keys.
func (l *Ledger) ReadAll(began time.Time, found map[string]Item) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for key := range l.keys {
		l.judge(NothingLost, "a read of all keys", began, key, found[key])
	}
	for key, item := range found {
		if l.keys[key] == nil {
			l.judge(NothingLost, "a read of all keys", began, key, item)
		}
	}
}

func (l *Ledger) judge(judge Name, reader string, began time.Time, key string, found Item) {
	l.board.Count(judge, 1)
	writes := l.keys[key]
	newest := l.newestBefore(key, began)
	source := slices.IndexFunc(writes, func(w *write) bool { return w.Value == found.Value })
	var why string
	switch {
	case newest >= 0 && found.Revision < writes[newest].Revision:
		w := writes[newest]
		why = fmt.Sprintf("%q was acknowledged at revision %d, %v before the read", w.Value, w.Revision, began.Sub(w.End))
	case found == Item{}:
		return
	case source < 0:
		why = "nobody has put that"
	case writes[source].Outcome == Refused:
		judge, why = NothingRefused, "that put was refused"
	case writes[source].Outcome == OK && writes[source].Revision != found.Revision:
		why = fmt.Sprintf("that put was acknowledged at revision %d", writes[source].Revision)
	default:
		return
	}
	text := fmt.Sprintf("%s, key %s: %s gave %q at revision %d, but %s", l.group, key, reader, found.Value, found.Revision, why)
	l.board.reject(judge, text, asJSON(writes))
}
