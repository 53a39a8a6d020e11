package tree

import (
	"bytes"
	"sync/atomic"
	"unsafe"
)

// address names a word in an arena: the number of its chunk, counted from 1, and its offset there.
// Addresses rise in the order of allocation. 0 stands for none.
type address uint32

const (
	wordBytes  = 4
	offsetBits = 14
	minChunk   = 128
	maxChunk   = wordBytes << offsetBits
	maxChunks  = 1<<(32-offsetBits) - 2 // so an arena holds about 16 GiB besides its blobs
	sliceBytes = int64(unsafe.Sizeof([]byte{}))

	// chunkShare is how many times larger an arena is than its next chunk. It bounds the share that
	// is allocated and not yet used.
	chunkShare = 16
)

// arena is memory that one goroutine allocates and many read. It has no pointers for the collector
// to follow, except one to each chunk. Nothing in it is moved, freed or used again, so a slice of
// it stays valid. It is collected as a whole.
//
// A reader must learn of an address through an atomic word or a lock. Then it also finds the chunk,
// which was listed before.
type arena struct {
	allocations atomic.Pointer[allocations]

	// Only the writer uses these.
	next      address // above all that is allocated
	freeWords int     // free words in the current chunk, from next on
	bytes     int64   // of memory, used or not
}

// allocations lists the memory of an arena. The lists only grow.
type allocations struct {
	chunks [][]byte
	blobs  [][]byte // values that have an allocation to themselves
}

func wordsFor(bytes int) int { return (bytes + wordBytes - 1) / wordBytes }

// from returns the rest of a chunk.
func (a *arena) from(at address) []byte {
	return a.allocations.Load().chunks[at>>offsetBits-1][at%(1<<offsetBits)*wordBytes:]
}

// word returns a word that can be used atomically. It is aligned because a chunk is, even on 32-bit
// systems.
func (a *arena) word(at address) *uint32 {
	return (*uint32)(unsafe.Pointer((*[wordBytes]byte)(a.from(at))))
}

// allocate returns the first of so many words, which are zero.
func (a *arena) allocate(words int) address {
	if words > a.freeWords {
		a.addChunk(words * wordBytes)
	}
	at := a.next
	// a chunk that is longer than maxChunk has addresses only for its beginning
	words = min(words, a.freeWords)
	a.next = at + address(words)
	a.freeWords = a.freeWords - words
	return at
}

func (a *arena) chunkBytes() int { return int(min(max(a.bytes/chunkShare, minChunk), maxChunk)) }

func (a *arena) addChunk(minBytes int) {
	p := a.listed()
	if len(p.chunks) == maxChunks { // package mvcc flushes long before: see its maxFlushBytes
		panic("tree: a layer has outgrown its addresses")
	}
	// unlike make, this tells what the allocator adds
	chunk := append([]byte(nil), make([]byte, max(minBytes, a.chunkBytes()))...)
	p.chunks = a.list(p.chunks, chunk[:cap(chunk)])
	a.next = address(len(p.chunks)) << offsetBits
	a.freeWords = min(cap(chunk), maxChunk) / wordBytes
	a.allocations.Store(p)
}

// wantsBlob reports whether a value is better kept apart, because the chunks would have large ends
// that nothing fits in.
func (a *arena) wantsBlob(value []byte) bool { return len(value) > max(a.chunkBytes()/8, minChunk) }

// addBlob stores a copy of value, and returns its number.
func (a *arena) addBlob(value []byte) int {
	p := a.listed()
	p.blobs = a.list(p.blobs, bytes.Clone(value))
	a.allocations.Store(p)
	return len(p.blobs) - 1
}

func (a *arena) blob(number int) []byte {
	b := a.allocations.Load().blobs[number]
	return b[:len(b):len(b)]
}

// listed returns a copy of the lists, to append to.
func (a *arena) listed() *allocations {
	if p := a.allocations.Load(); p != nil {
		return new(*p)
	}
	a.bytes += 2 * sliceBytes
	return new(allocations)
}

// list appends allocation, and counts its memory.
func (a *arena) list(allocations [][]byte, allocation []byte) [][]byte {
	longer := append(allocations, allocation)
	a.bytes += int64(cap(allocation)) + int64(cap(longer)-cap(allocations))*sliceBytes
	return longer
}
