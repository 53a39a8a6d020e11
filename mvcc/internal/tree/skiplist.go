package tree

import (
	"bytes"
	"encoding/binary"
	"hash/maphash"
	"math/bits"
	"sync/atomic"
)

// A key is an item in the arena. These are its words, counted from its address. The key's bytes follow them, and then those of its
// first value. Its links lie before it, the lowest level last.
const (
	itemValue  = iota // the first value; see valueDeleted
	itemNewest        // the newest change: the item itself, an update, or 0 if all were undone
	itemKeyLength
	itemWords
)

// Each later change of a key is an update, whose value's bytes follow these words.
const (
	updateValue    = iota
	updatePrevious // the change before: an update, the item, or 0
	updateJump     // a change further back
	updateSpan     // how many changes that is
	updateWords
)

// The word of a value is valueDeleted, or valueBlob plus the number of a blob, or else the length of the bytes that follow.
const (
	valueBlob    = 1 << 31
	valueDeleted = 1<<32 - 1
)

const (
	maxLevels = 10 // each has a quarter of the items of the one below
	// minIndexed is the number of keys from which a list has an index. A shorter one is searched quickly enough, and most are short.
	minIndexed = 1024
)

// skiplist has every change that was made to some keys, in the order of the keys. One goroutine writes it while any number read
// it, without a lock. A reader names a moment by the arena's next address at that time, and ignores all that lies at or above it.
//
// The invariants:
//
//   - An item or update is complete before an atomic store makes it reachable.
//   - After that, only the links and itemNewest change. Items are never unlinked, so a reader is never led astray.
//   - The changes of a key form a chain with falling addresses. Only its newest can be taken off, and only if no reader's moment
//     includes it.
//   - Jumps have the spans of skew binary numbers. So a reader passes n changes that are too new in about log n steps.
type skiplist struct {
	arena
	first [maxLevels]uint32 // the links before all items
	index atomic.Pointer[[]slot] // an open hash table of all items; nil below minIndexed

	// The writer's.
	last  [maxLevels]address // the last item of each level, so that rising keys need no search
	items int
}

// slot is a place in the index. It is written once: first hash, then item, atomically.
type slot struct{ item, hash uint32 }

const slotBytes = 2 * wordBytes

var hashSeed = maphash.MakeSeed()

func hash(key []byte) uint32 { return uint32(maphash.Bytes(hashSeed, key)) }

func wordOf(b []byte, i int) uint32 { return binary.NativeEndian.Uint32(b[i*wordBytes:]) }

func (s *skiplist) key(item address) []byte {
	b := s.from(item)
	end := itemWords*wordBytes + wordOf(b, itemKeyLength)
	return b[itemWords*wordBytes : end : end]
}

// link returns the word that has the item after item, or the first if item is 0.
func (s *skiplist) link(item address, level int) *uint32 {
	if item == 0 {
		return &s.first[level]
	}
	return s.word(item - 1 - address(level))
}

func (s *skiplist) after(item address, level int) address {
	return address(atomic.LoadUint32(s.link(item, level)))
}

// seek returns the first item whose key is not below key, or 0. before gets the item in front of it on each level.
func (s *skiplist) seek(key []byte, before *[maxLevels]address) (found address) {
	var at address
	for level := maxLevels - 1; level >= 0; level-- {
		next := s.after(at, level)
		for next != found && next != 0 && bytes.Compare(s.key(next), key) < 0 {
			at, next = next, s.after(next, level)
		}
		before[level], found = at, next
	}
	return found
}

func (s *skiplist) slots() []slot {
	if index := s.index.Load(); index != nil {
		return *index
	}
	return nil
}

// find returns the item of key, or 0.
func (s *skiplist) find(key []byte) address {
	if index := s.slots(); index != nil {
		return s.lookUp(index, key, hash(key))
	}
	if item := s.seek(key, new([maxLevels]address)); item != 0 && bytes.Equal(s.key(item), key) {
		return item
	}
	return 0
}

func (s *skiplist) lookUp(index []slot, key []byte, hash uint32) address {
	for i := hash; ; i++ {
		entry := &index[i&uint32(len(index)-1)]
		if item := address(atomic.LoadUint32(&entry.item)); item == 0 || entry.hash == hash && bytes.Equal(s.key(item), key) {
			return item
		}
	}
}

// valueAt returns the value that item had at a moment, and whether it had been set by then.
func (s *skiplist) valueAt(item, moment address) (value []byte, found bool) {
	if item == 0 || item >= moment {
		return nil, false
	}
	change := address(atomic.LoadUint32(s.word(item + itemNewest)))
	for change >= moment {
		update := s.from(change)
		if change = address(wordOf(update, updateJump)); change < moment {
			change = address(wordOf(update, updatePrevious))
		}
	}
	if change == 0 {
		return nil, false
	}
	b, start := s.from(change), uint32(updateWords*wordBytes)
	if change == item {
		start = itemWords*wordBytes + wordOf(b, itemKeyLength)
	}
	switch word := wordOf(b, itemValue); {
	case word == valueDeleted:
		return nil, true
	case word >= valueBlob:
		return s.blob(int(word - valueBlob)), true
	default:
		return b[start : start+word : start+word], true
	}
}

// set stores a change, and returns the item of its key.
func (s *skiplist) set(key, value []byte) (item address) {
	before, index := s.last, s.slots()
	var sum uint32
	if index != nil {
		sum = hash(key)
	}
	if last := s.last[0]; last != 0 && bytes.Compare(key, s.key(last)) <= 0 {
		if index != nil {
			item = s.lookUp(index, key, sum)
		}
		if item == 0 {
			item = s.seek(key, &before)
		}
		if bytes.Equal(s.key(item), key) {
			s.update(item, value)
			return item
		}
	}
	item = s.insert(key, value, &before)
	if index != nil {
		entry := freeSlot(index, sum)
		entry.hash = sum
		atomic.StoreUint32(&entry.item, uint32(item))
	}
	if s.items >= max(minIndexed, len(index)/4*3) {
		s.growIndex(index)
	}
	return item
}

// pack returns the word of a value, and the bytes that must follow.
func (s *skiplist) pack(value []byte) (word uint32, rest []byte) {
	if value == nil {
		return valueDeleted, nil
	} else if s.wantsBlob(value) {
		return valueBlob + uint32(s.addBlob(value)), nil
	}
	return uint32(len(value)), value
}

// levelsOf returns on how many levels the nth item is linked. It looks random and is not, because the size of a layer decides when
// it is flushed, and a simulation must be repeatable.
func levelsOf(n int) int {
	const odd = 0x9e3779b97f4a7c15
	x := uint64(n) * odd
	return min(1+bits.LeadingZeros64((x^x>>32)*odd)/2, maxLevels)
}

func (s *skiplist) insert(key, value []byte, before *[maxLevels]address) address {
	s.items++
	levels := levelsOf(s.items)
	word, rest := s.pack(value)
	item := s.allocate(levels+itemWords+wordsFor(len(key)+len(rest))) + address(levels)
	b := s.fill(item, word, uint32(item), uint32(len(key)))
	copy(b[copy(b, key):], rest)
	for level := range levels {
		link := s.link(before[level], level)
		if *s.link(item, level) = *link; *link == 0 {
			s.last[level] = item
		}
		atomic.StoreUint32(link, uint32(item))
	}
	return item
}

// fill writes words that no reader can reach yet, and returns the bytes after them.
func (s *skiplist) fill(at address, words ...uint32) []byte {
	b := s.from(at)
	for i, word := range words {
		binary.NativeEndian.PutUint32(b[i*wordBytes:], word)
	}
	return b[len(words)*wordBytes:]
}

func (s *skiplist) update(item address, value []byte) {
	newest := s.word(item + itemNewest)
	previous := address(*newest)
	jump, span := previous, uint32(1)
	if near, nearSpan := s.jump(item, previous); nearSpan > 0 {
		if far, farSpan := s.jump(item, near); farSpan == nearSpan {
			jump, span = far, 1+nearSpan+farSpan
		}
	}
	word, rest := s.pack(value)
	update := s.allocate(updateWords + wordsFor(len(rest)))
	copy(s.fill(update, word, uint32(previous), uint32(jump), span), rest)
	atomic.StoreUint32(newest, uint32(update))
}

// jump returns the jump of one of item's changes. Its span is 0 unless the change is an update.
func (s *skiplist) jump(item, change address) (to address, span uint32) {
	if change <= item {
		return 0, 0
	}
	update := s.from(change)
	return address(wordOf(update, updateJump)), wordOf(update, updateSpan)
}

// undo takes the newest change off item.
func (s *skiplist) undo(item address) {
	newest, previous := s.word(item+itemNewest), uint32(0)
	if change := address(*newest); change != item {
		previous = wordOf(s.from(change), updatePrevious)
	}
	atomic.StoreUint32(newest, previous)
}

func freeSlot(index []slot, hash uint32) *slot {
	for ; ; hash++ {
		if s := &index[hash&uint32(len(index)-1)]; s.item == 0 {
			return s
		}
	}
}

// growIndex replaces old, which may be nil. A reader that still uses old finds all there that its moment includes.
func (s *skiplist) growIndex(old []slot) {
	index := make([]slot, max(2*len(old), 2*minIndexed))
	for _, entry := range old {
		if entry.item != 0 {
			*freeSlot(index, entry.hash) = entry
		}
	}
	for item := s.after(0, 0); old == nil && item != 0; item = s.after(item, 0) {
		sum := hash(s.key(item))
		*freeSlot(index, sum) = slot{uint32(item), sum}
	}
	s.bytes += int64(len(index)-len(old)) * slotBytes
	s.index.Store(&index)
}
