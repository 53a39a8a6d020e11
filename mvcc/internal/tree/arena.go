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

// arena is the memory of a Layer: one goroutine allocates in it, and many read it. It consists of
// chunks of bytes, so the garbage collector has only one pointer to follow for each chunk. Nothing
// in it is moved, freed or used again, so a slice of it stays valid. It is collected as a whole.
//
// A reader must learn of an address through an atomic word or a lock. It is then sure to find the
// address's chunk too, because a chunk is published before any address in it.
type arena struct {
	allocations atomic.Pointer[allocations]

	// Only the writer uses these.
	next      address // the next free address, above all that are allocated
	freeWords int     // free words in the current chunk, from next on
	bytes     int64   // the size of all chunks and blobs, used or not
}

// allocations lists the memory of an arena. The lists only grow.
type allocations struct {
	chunks [][]byte
	blobs  [][]byte // values that have an allocation to themselves
}

func wordsFor(bytes int) int { return (bytes + wordBytes - 1) / wordBytes }

// from returns the bytes from an address to the end of its chunk.
func (a *arena) from(at address) []byte {
	// The high bits are the chunk's number, from 1. The low bits are the offset in words.
	chunk := a.allocations.Load().chunks[at>>offsetBits-1]
	return chunk[at%(1<<offsetBits)*wordBytes:]
}

// word returns a word that can be used atomically. It is aligned because a chunk is, even on 32-bit
// systems.
func (a *arena) word(at address) *uint32 {
	return (*uint32)(unsafe.Pointer((*[wordBytes]byte)(a.from(at))))
}

// allocate reserves a number of zeroed words, and returns the address of the first.
func (a *arena) allocate(words int) address {
	if words > a.freeWords {
		a.addChunk(words * wordBytes)
	}
	at := a.next

	// An oversized allocation has a chunk to itself, and only the first maxChunk bytes of that have
	// addresses.
	words = min(words, a.freeWords)
	a.next = at + address(words)
	a.freeWords -= words
	return at
}

// chunkBytes returns the size of the next chunk, which grows with the arena.
func (a *arena) chunkBytes() int { return int(min(max(a.bytes/chunkShare, minChunk), maxChunk)) }

func (a *arena) addChunk(minBytes int) {
	lists := a.listed()
	if len(lists.chunks) == maxChunks { // package mvcc flushes long before: see its maxFlushBytes
		panic("tree: a layer has outgrown its addresses")
	}

	// Unlike make, append rounds the capacity up to the allocator's size class, so that space is
	// used and counted too.
	chunk := append([]byte(nil), make([]byte, max(minBytes, a.chunkBytes()))...)
	lists.chunks = a.list(lists.chunks, chunk[:cap(chunk)])
	a.next = address(len(lists.chunks)) << offsetBits
	a.freeWords = min(cap(chunk), maxChunk) / wordBytes
	a.allocations.Store(lists)
}

// wantsBlob reports whether a value is large enough to get its own allocation. In a chunk, such
// values would leave large unused ends.
func (a *arena) wantsBlob(value []byte) bool { return len(value) > max(a.chunkBytes()/8, minChunk) }

// addBlob stores a copy of value, and returns its number.
func (a *arena) addBlob(value []byte) int {
	lists := a.listed()
	lists.blobs = a.list(lists.blobs, bytes.Clone(value))
	a.allocations.Store(lists)
	return len(lists.blobs) - 1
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
	// Count the two slice headers of the first lists.
	a.bytes += 2 * sliceBytes
	return new(allocations)
}

// list appends allocation, and counts its memory.
func (a *arena) list(allocations [][]byte, allocation []byte) [][]byte {
	longer := append(allocations, allocation)
	a.bytes += int64(cap(allocation)) + int64(cap(longer)-cap(allocations))*sliceBytes
	return longer
}
