package tree

import (
	"encoding/binary"
	"sync/atomic"
)

// A Layer holds recent changes of keys in memory. It keeps them in an arena (arena.go), in which
// nothing is ever moved or freed. This file lays out the changes there. A key that was set to "a"
// and then to "b" has an item, with the key and "a", and an update, with "b". Both refer to each
// other by addresses. An address names one 32-bit word of the arena, and 0 stands for none.
// Addresses rise in the order of allocation.
//
// The first change of a key creates an item in the arena. An item consists of itemWords words, the
// key's bytes, and the bytes of its first value. These constants are the positions of the words.
const (
	itemValue  = iota // describes the first value; see valueBlob
	itemNewest        // the newest change: the item itself, an update, or 0 if all were undone
	itemKeyLength
	itemWords
)

// Each later change of a key is an update. It consists of updateWords words and the bytes of its
// value. These constants are the positions of the words.
const (
	updateValue    = iota
	updatePrevious // the change before: an update, the item, or 0
	updateJump     // a change further back
	updateSpan     // how many changes the jump goes back
	updateWords
)

// A value is described by one word (itemValue or updateValue), which is one of these:
//   - valueDeleted, if the change deletes the key.
//   - valueBlob plus the number of a blob. A blob is a large value, which has an allocation of
//     its own.
//   - Otherwise the length of the value, whose bytes are stored in the item or update.
const (
	valueBlob    = 1 << 31
	valueDeleted = 1<<32 - 1
)

// memory holds every change that was made to the keys of a Layer and its copies. One goroutine
// writes it while any number read it, without a lock. A reader has a watermark, which is the
// arena's next address at the time of its snapshot, and ignores all that lies at or above it.
//
// The changes of one key form a chain, from the newest back to the first:
//
//	item.newest -> update 3 -> update 2 -> update 1 -> item (the first value)
//
// The invariants:
//
//   - An item or update is complete before an atomic store makes it reachable. After that, only
//     itemNewest changes.
//   - The addresses in a chain fall. Only its newest change can be taken off, and only if no
//     reader's watermark includes it.
//   - Each update also has a jump to an older change, as in a skip list. So a reader passes n
//     changes that are too new in about log n steps (see below).
//   - Each key has one item, which is in the table of the key's first byte and never leaves it.
//
// These are the jumps of a key's first seven updates, where 0 stands for the item:
//
//	update    1  2  3  4  5  6  7
//	jumps to  0  1  0  3  4  3  0
//
// A reader whose watermark includes only the updates 1 and 2 starts at 7. The jump from there
// would go too far, so it steps to 6. It then jumps to 3, and steps to 2.
type memory struct {
	arena
	// tables has the indexes that find a key's item, one for each first byte of keys, sorted by
	// that byte. The slice is never changed, only replaced.
	tables atomic.Pointer[[]*table]
}

// wordOf returns word number i of b, which begins with an item or an update.
func wordOf(b []byte, i int) uint32 { return binary.NativeEndian.Uint32(b[i*wordBytes:]) }

func (m *memory) key(item address) []byte {
	b := m.from(item)
	end := itemWords*wordBytes + wordOf(b, itemKeyLength)
	return b[itemWords*wordBytes : end : end]
}

// valueAt returns the value of item as a reader with this watermark sees it. found is false if the
// key has no change below the watermark. For a deleted key, value is nil and found is true.
func (m *memory) valueAt(item, watermark address) (value []byte, found bool) {
	if item == 0 || item >= watermark {
		return nil, false
	}

	// Go back to the newest change below the watermark. Take the jump if its target is still too
	// new. Otherwise it might skip the wanted change, so take a single step.
	change := address(atomic.LoadUint32(m.word(item + itemNewest)))
	for change >= watermark {
		update := m.from(change)
		change = address(wordOf(update, updateJump))
		if change < watermark {
			change = address(wordOf(update, updatePrevious))
		}
	}
	if change == 0 {
		return nil, false
	}

	// Find the value's word and the start of its bytes. In an item, the key lies before them.
	b := m.from(change)
	start := uint32(updateWords * wordBytes)
	word := uint32(0)
	if change == item {
		start, word = itemWords*wordBytes+wordOf(b, itemKeyLength), wordOf(b, itemValue)
	} else {
		word = wordOf(b, updateValue)
	}

	switch {
	case word == valueDeleted:
		return nil, true
	case word >= valueBlob:
		return m.blob(int(word - valueBlob)), true
	}
	return b[start : start+word : start+word], true
}

// pack returns the word that describes a value, and the bytes that must be stored in the item or
// update. Those are none for a deletion or a blob.
func (m *memory) pack(value []byte) (word uint32, inline []byte) {
	if value == nil {
		return valueDeleted, nil
	} else if m.wantsBlob(value) {
		return valueBlob + uint32(m.addBlob(value)), nil
	}
	return uint32(len(value)), value
}

// fill writes words at the address at, and returns the bytes after them. The stores are not atomic,
// so no reader must be able to reach that address yet.
func (m *memory) fill(at address, words ...uint32) []byte {
	b := m.from(at)
	for i, word := range words {
		binary.NativeEndian.PutUint32(b[i*wordBytes:], word)
	}
	return b[len(words)*wordBytes:]
}

// newItem allocates the item for the first change of key. No reader can reach it until the caller
// adds it to a table.
func (m *memory) newItem(key, value []byte) address {
	word, inline := m.pack(value)
	item := m.allocate(itemWords + wordsFor(len(key)+len(inline)))
	// The words are itemValue, itemNewest and itemKeyLength. The key and the value follow.
	b := m.fill(item, word, uint32(item), uint32(len(key)))
	keyBytes := copy(b, key)
	copy(b[keyBytes:], inline)
	return item
}

// update adds a change to the chain of item.
func (m *memory) update(item address, value []byte) {
	newest := m.word(item + itemNewest)
	previous := address(*newest)

	// Choose the new update's jump. near is where the previous change jumps to, and far is where
	// near jumps to. If those two jumps have the same span, the new jump goes to far, which covers
	// one step and both of them. Otherwise it goes just one step, to previous. Successive updates
	// so get the spans 1, 1, 3, 1, 1, 3, 7.
	jump, span := previous, uint32(1)
	if near, nearSpan := m.jump(item, previous); nearSpan > 0 {
		if far, farSpan := m.jump(item, near); farSpan == nearSpan {
			jump, span = far, 1+nearSpan+farSpan
		}
	}
	word, rest := m.pack(value)
	update := m.allocate(updateWords + wordsFor(len(rest)))
	// Write the update's four words and its value, and only then make it reachable.
	b := m.fill(update, word, uint32(previous), uint32(jump), span)
	copy(b, rest)
	atomic.StoreUint32(newest, uint32(update))
}

// jump returns the target and the span of the jump of one of item's changes. Only updates have
// jumps, and they lie above their item. So if change is the item itself or 0, the span is 0.
func (m *memory) jump(item, change address) (to address, span uint32) {
	if change <= item {
		return 0, 0
	}
	update := m.from(change)
	return address(wordOf(update, updateJump)), wordOf(update, updateSpan)
}

// undo takes the newest change off item.
func (m *memory) undo(item address) {
	newest, previous := m.word(item+itemNewest), uint32(0)
	if change := address(*newest); change != item {
		previous = wordOf(m.from(change), updatePrevious)
	}
	atomic.StoreUint32(newest, previous)
}
