package tree

import (
	"bytes"
	"sync/atomic"
)

// Layer holds changes of keys in memory, on top of older layers or of the tree in the file. The
// zero Layer is empty. Keys are grouped into tables by their first byte, so a Layer works best if
// its keys have few different first bytes.
//
// A keyspace gets a new state with each batch of commands that it applies, and readers keep old
// states for as long as they like. Copying a layer's content for each state would cost more than
// the batch. So all copies of a Layer value share one memory. That memory keeps every change, each
// at a higher address than the one before. A Layer itself is only a watermark, an address: it sees
// the changes below that address. Set adds a change to the memory, and raises this copy's
// watermark. The other copies stay as they are, and may be read meanwhile without a lock.
//
// In the memory, each key has one record, called its item. The item points to the key's newest
// change, from which the older changes can be reached. memory.next is the next free address, and so
// the watermark of the newest copy.
//
// One goroutine at a time may call Set, Undo or Trim on any of the copies.
type Layer struct {
	memory    *memory
	watermark address
	// Bytes is the size that the shared memory had when this copy was last changed. That includes
	// values that were overwritten or undone, and space that is not used yet.
	Bytes int64
}

// Undo identifies a change that Set has made, so that Layer.Undo can roll it back.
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

// Undo rolls back the change u, which must be the latest that is not undone yet. No other copy that
// sees this change may be used afterwards.
func (l *Layer) Undo(u Undo) { l.memory.undo(u.item) }

// Trim makes l the newest copy of its memory. It does nothing if that is so already. Otherwise the
// shared memory has later changes, which l does not see. Trim then copies l's content to a new
// memory. The later changes are freed once the other copies are gone.
func (l *Layer) Trim() {
	if l.memory != nil && l.watermark != l.memory.next {
		*l = l.rebuilt()
	}
}

// rebuilt returns a layer with the same content as l, in a new memory.
func (l Layer) rebuilt() (own Layer) {
	for c := l.seek(nil, nil); c.valid; c.next() {
		own.Set(c.Key, c.Value)
	}
	return own
}

// Since returns a new layer with the changes of l that earlier lacks. Laid on top of earlier, the
// result reads the same as l.
func (l Layer) Since(earlier Layer) Layer { return l.AddSince(earlier, Layer{}) }

// AddSince is like Since, but adds the changes to the layer later, and returns that layer.
//
// A keyspace applies no commands while it calls AddSince, so AddSince must be quick. It sorts
// nothing, and looks up only the keys that may have changed.
func (l Layer) AddSince(earlier, later Layer) Layer {
	if l == earlier || l.memory == nil {
		return later
	}
	m := l.memory
	// Visit the item of every key, in all tables.
	for _, t := range m.tablesFrom(nil) {
		for _, item := range t.items[:t.count.Load()] {
			// If both layers share the memory, skip a key whose newest change lies below earlier's
			// watermark, because earlier has that change already.
			if m == earlier.memory && address(atomic.LoadUint32(m.word(item+itemNewest))) < earlier.watermark {
				continue
			}
			// set says whether l has a change of the key. If so, add the key unless earlier has the
			// same value. A nil value is a deletion, and differs from an empty value.
			value, set := m.valueAt(item, l.watermark)
			old, found := earlier.get(m.key(item))
			if set && (!found || (old == nil) != (value == nil) || !bytes.Equal(old, value)) {
				later.Set(m.key(item), value)
			}
		}
	}
	return later
}

// Keys returns the number of different keys that were set in l and in the copies that share
// its memory.
func (l Layer) Keys() (n int) {
	if l.memory != nil {
		for _, t := range l.memory.tablesFrom(nil) {
			n += int(t.count.Load())
		}
	}
	return n
}

// Changes returns the layer's entries in the order of their keys, as Merge needs them to write the
// layer to the file.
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
