package tree

import (
	"bytes"
	"sync/atomic"
)

// Layer holds changes of keys in memory, on top of older layers or of the tree in the file. The
// zero Layer is empty. Keys are grouped into tables by their first byte, so it works best with few
// different first bytes.
//
// A keyspace gets a new state with each batch of commands that it applies, and readers keep old
// states for as long as they like. Copying a layer's content for that would cost more than the
// batch. So all copies of a Layer share one memory, which keeps every change, each at a higher
// address than the one before. A Layer itself is only a watermark: it sees the changes below that
// address. Set adds to the memory and moves this copy's watermark on. The other copies stay as they
// are, and may be read meanwhile without a lock.
//
// In the memory, each key has one item, which leads to all the values that the key has had.
//
// One goroutine at a time may call Set, Undo or Trim on any of the copies.
type Layer struct {
	memory    *memory
	watermark address
	// Bytes is the memory that the layer had taken at its watermark. That includes values that were
	// overwritten or undone, and space that is not used yet.
	Bytes int64
}

// Undo is what rolls one change back.
type Undo struct{ item address }

// Set stores a copy of key and value. A nil value hides the key in the layers below.
func (l *Layer) Set(key, value []byte) Undo {
	l.Trim()
	if l.memory == nil {
		l.memory = newMemory()
	}
	item := l.memory.set(key, value)
	l.watermark, l.Bytes = l.memory.next, l.memory.bytes
	return Undo{item}
}

// Undo rolls back the latest change that is not undone yet. No other copy that has this change may
// be used afterwards.
func (l *Layer) Undo(u Undo) { l.memory.undo(u.item) }

// Trim does nothing if l is the newest of its copies. Otherwise the shared memory has later
// changes, which l does not see, and Trim moves l's content to a new memory of its own. Those
// changes are then freed once the other copies are gone.
func (l *Layer) Trim() {
	if l.memory != nil && l.watermark != l.memory.next {
		*l = l.rebuilt()
	}
}

func (l Layer) rebuilt() (own Layer) {
	for c := l.seek(nil, nil); c.valid; c.next() {
		own.Set(c.Key, c.Value)
	}
	return own
}

// Since returns a new layer with the changes of l that earlier lacks. Laid on top of earlier, the
// result reads the same as l.
func (l Layer) Since(earlier Layer) Layer { return l.AddSince(earlier, Layer{}) }

// AddSince is like Since, but adds the changes to the layer later, and returns that layer. The
// keyspace cannot apply commands while it runs, so it must be quick: it sorts nothing, and looks up
// only the keys that may have changed.
func (l Layer) AddSince(earlier, later Layer) Layer {
	if l == earlier || l.memory == nil {
		return later
	}
	m := l.memory
	for _, t := range m.tablesFrom(nil) {
		for _, item := range t.items[:t.count.Load()] {
			// If both layers share the memory, skip a key whose newest change lies below earlier's
			// watermark, because earlier has that change already.
			if m == earlier.memory && address(atomic.LoadUint32(m.word(item+itemNewest))) < earlier.watermark {
				continue
			}
			// set says whether l sees the key at all. If so, add the key unless earlier has the
			// same value. nil, a deletion, differs from an empty value.
			value, set := m.valueAt(item, l.watermark)
			old, found := earlier.get(m.key(item))
			if set && (!found || (old == nil) != (value == nil) || !bytes.Equal(old, value)) {
				later.Set(m.key(item), value)
			}
		}
	}
	return later
}

// Keys returns how many keys were set in l and its copies.
func (l Layer) Keys() (n int) {
	if l.memory != nil {
		for _, t := range l.memory.tablesFrom(nil) {
			n += int(t.count.Load())
		}
	}
	return n
}

// Changes returns the layer's content for Merge.
func (l Layer) Changes() []Entry {
	if l.memory == nil {
		return nil
	}
	changes := make([]Entry, 0, l.Keys())
	for c := l.seek(nil, nil); c.valid; c.next() {
		changes = append(changes, c.Entry)
	}
	return changes
}

func (l Layer) get(key []byte) (value []byte, found bool) {
	if l.memory == nil {
		return nil, false
	}
	_, item := l.memory.find(key)
	return l.memory.valueAt(item, l.watermark)
}
