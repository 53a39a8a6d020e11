package tree

import (
	"bytes"
	"sync/atomic"
)

// Layer holds changes in memory. The zero Layer is empty. It works best if the first byte of a key
// names one of a few tables.
//
// Apply makes a new state with each batch, and readers keep old ones for as long as they like.
// Copying anything for that would cost more than the batch. So a Layer is only an address watermark
// in a memory that all its copies share, and that keeps every change. Set adds to the memory and
// moves this copy's watermark on. The other copies stay as they are, and may be read meanwhile
// without a lock.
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

// Trim detaches l from the changes that were made through a copy of it, if there are any. It does
// so by copying l's content to new memory, so those changes are freed once the other copies
// are gone.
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

// AddSince is Since, but adds the changes to the layer later. Apply waits while it runs, so it
// sorts nothing, and looks up only the keys that may have changed.
func (l Layer) AddSince(earlier, later Layer) Layer {
	if l == earlier || l.memory == nil {
		return later
	}
	m := l.memory
	for _, t := range m.tablesFrom(nil) {
		for _, item := range t.items[:t.count.Load()] {
			// Skip a key whose newest change is one that earlier already has.
			if m == earlier.memory && address(atomic.LoadUint32(m.word(item+itemNewest))) < earlier.watermark {
				continue
			}
			// Add the key unless earlier has the same value. nil, a deletion, differs from an
			// empty value.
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
