package tree

import (
	"bytes"
	"sync/atomic"
	"unsafe"
)

// address locates a word of 4 bytes in an arena. Its high 18 bits are the number of a chunk,
// counted from 1, and its low 14 bits are the word's offset in that chunk. Addresses rise in the
// order of allocation. The zero address locates nothing.
//
// For example, the address 2<<14 + 5 locates the bytes 20 to 23 of the second chunk.
type address uint32

const (
	wordBytes  = 4
	offsetBits = 14
	// minChunk and maxChunk bound the size of an ordinary chunk, in bytes. maxChunk, 64 KiB, is as
	// far as an offset reaches.
	minChunk  = 128
	maxChunk  = wordBytes << offsetBits
	maxChunks = 1<<(32-offsetBits) - 2 // so an arena holds about 16 GiB besides its blobs
	// sliceBytes is the size of a slice header.
	sliceBytes = int64(unsafe.Sizeof([]byte{}))

	// chunkShare makes a new chunk a sixteenth as large as the whole arena. So little of an arena's
	// memory is allocated and not yet used.
	chunkShare = 16
)

// arena is the allocator of a Layer, which holds a tree's recent changes in memory. One goroutine,
// the writer, allocates in it, and many read it.
//
// The arena hands out words from large byte slices, called chunks, so the garbage collector has
// only one pointer to follow for each chunk. A large value is not put in a chunk, but gets a slice
// of its own, called a blob. Nothing in an arena is moved, freed or used again, so a slice of it
// stays valid. The arena is garbage collected as a whole.
//
// A reader must learn of an address through an atomic word or a lock. It is then sure to find the
// address's chunk too, because the writer publishes a chunk in allocations before it hands out any
// address in that chunk.
type arena struct {
	allocations atomic.Pointer[allocations]

	// Only the writer uses the following fields.
	next      address // the next free address, above all that are allocated
	freeWords int     // free words in the current chunk, from next on
	bytes     int64   // the size of all chunks and blobs, used or not
}

// allocations lists the chunks and blobs of an arena. A published value is never changed. The
// writer appends to a copy, and publishes that.
type allocations struct {
	chunks [][]byte
	blobs  [][]byte // values that have an allocation to themselves
}

func wordsFor(bytes int) int { return (bytes + wordBytes - 1) / wordBytes }

// from returns the bytes from an address to the end of its chunk.
func (a *arena) from(at address) []byte {
	number := at >> offsetBits // counted from 1
	offsetWords := at % (1 << offsetBits)
	chunk := a.allocations.Load().chunks[number-1]
	return chunk[offsetWords*wordBytes:]
}

// word returns a pointer to the word at an address, for use with atomic operations. Those need an
// aligned word, which it is, because every chunk is aligned, even on 32-bit systems.
func (a *arena) word(at address) *uint32 {
	return (*uint32)(unsafe.Pointer((*[wordBytes]byte)(a.from(at))))
}

// allocate reserves a number of zeroed words, and returns the address of the first.
func (a *arena) allocate(words int) address {
	if words > a.freeWords {
		a.addChunk(words * wordBytes)
	}
	at := a.next

	// An allocation of more than maxChunk bytes has a chunk to itself, of which only the first
	// maxChunk bytes have addresses. So advance by no more than the free words, which leaves that
	// chunk full.
	words = min(words, a.freeWords)
	a.next = at + address(words)
	a.freeWords -= words
	return at
}

// chunkBytes returns the size of the next chunk, which grows with the arena.
func (a *arena) chunkBytes() int { return int(min(max(a.bytes/chunkShare, minChunk), maxChunk)) }

// addChunk adds a chunk of at least minBytes, and makes it the current one. The rest of the
// previous chunk stays unused.
func (a *arena) addChunk(minBytes int) {
	lists := a.copyAllocations()
	if len(lists.chunks) == maxChunks { // package mvcc flushes long before: see its maxFlushBytes
		panic("tree: a layer has outgrown its addresses")
	}

	// The runtime rounds an allocation up to a size class. Unlike make, append shows that in the
	// capacity, so the extra bytes can be used and counted too.
	chunk := append([]byte(nil), make([]byte, max(minBytes, a.chunkBytes()))...)
	lists.chunks = a.appendCounted(lists.chunks, chunk[:cap(chunk)])
	a.next = address(len(lists.chunks)) << offsetBits
	a.freeWords = min(cap(chunk), maxChunk) / wordBytes
	a.allocations.Store(lists)
}

// wantsBlob reports whether a value should be stored as a blob. That is so if it is larger than
// minChunk and than an eighth of a chunk. Such a value would often not fit in the current chunk,
// and leave much of it unused.
func (a *arena) wantsBlob(value []byte) bool { return len(value) > max(a.chunkBytes()/8, minChunk) }

// addBlob stores a copy of value as a blob, and returns the blob's number.
func (a *arena) addBlob(value []byte) int {
	lists := a.copyAllocations()
	lists.blobs = a.appendCounted(lists.blobs, bytes.Clone(value))
	a.allocations.Store(lists)
	return len(lists.blobs) - 1
}

func (a *arena) blob(number int) []byte {
	b := a.allocations.Load().blobs[number]
	return b[:len(b):len(b)]
}

// copyAllocations returns a copy of the arena's allocations, which the writer can append to and
// then publish.
func (a *arena) copyAllocations() *allocations {
	if p := a.allocations.Load(); p != nil {
		return new(*p)
	}
	// Count the two slice headers of the first lists.
	a.bytes += 2 * sliceBytes
	return new(allocations)
}

// appendCounted appends a chunk or a blob to its list, and returns the longer list. It adds the
// allocation's size to a.bytes, and also the bytes by which the list itself has grown.
func (a *arena) appendCounted(allocations [][]byte, allocation []byte) [][]byte {
	longer := append(allocations, allocation)
	a.bytes += int64(cap(allocation)) + int64(cap(longer)-cap(allocations))*sliceBytes
	return longer
}
