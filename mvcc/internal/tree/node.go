// Package tree is an ordered map of bytes: a B+tree in an append-only file, under layers of recent
// changes in memory.
//
// Nothing in a file but its header ever changes, so a Version stays readable while later ones are
// written. Each reference to a node has the node's checksum, and the header has its own. So a read
// returns what was written, or ErrDamaged.
//
// # Files
//
// The map:
//
//	reader.go  Map and Reader: lookups and scans over two layers and a version of the file
//	sample.go  a random sample of a table, by size
//
// A layer:
//
//	layer.go   Layer: a snapshot of a memory that its copies share
//	items.go   that memory: keys with all their changes, and its invariants
//	table.go   finding and adding a key
//	order.go   sorting keys once somebody scans them; cursors
//	arena.go   allocation without pointers
//
// The file:
//
//	file.go    headers, commits, and what a crash leaves
//	node.go    the encoding of nodes
//	merge.go   writing a new version
//	window.go  reading ahead
//	prefetch.go  starting the reads of scattered leaves early
//	cache.go   nodes in memory
//	admission.go  which leaves are worth caching
//	pool.go    the limits that the files of a node share
//	verify.go  checking a file
//	readback.go  checking what was just written
//
// A damaged file:
//
//	salvage.go      reading what is intact, and reporting which keys are hidden
//	flips.go        finding flipped bits by the checksum; repairing headers
//	reconstruct.go  putting a leaf together from what other files have
//	patch.go        repairing all nodes, in the file or in memory
package tree

import (
	"bytes"
	"encoding/binary"
	"hash/crc32"
)

// nodeBytes is the size in bytes at which a node counts as full, and the next one is begun. Some
// leaves are kept smaller: see builder.leafBytes.
const nodeBytes = 3 << 10

var (
	order      = binary.BigEndian
	castagnoli = crc32.MakeTable(crc32.Castagnoli)
)

func checksum(b []byte) uint32 { return crc32.Checksum(b, castagnoli) }

// Entry is a key with its value. In a list of changes, a nil Value stands for the deletion of
// the key.
type Entry struct{ Key, Value []byte }

// ref locates a node in the file, and has its checksum (sum). The zero ref stands for the
// empty tree.
type ref struct {
	offset    int64
	size, sum uint32
}

const refBytes = 16

func (r ref) append(b []byte) []byte {
	return order.AppendUint32(order.AppendUint32(order.AppendUint64(b, uint64(r.offset)), r.size), r.sum)
}

func readRef(b []byte) ref {
	return ref{int64(order.Uint64(b)), order.Uint32(b[8:]), order.Uint32(b[12:])}
}

// node is an encoded node of the tree:
//
//	level    1 byte; 0 for a leaf
//	count    2 bytes
//	offsets  count+1 times 4 bytes; entry i lies between offsets i and i+1
//	entries  each has the key's length as a varint, the key, and the value
//
// In a branch, an entry has a child's first key, and the child's ref as its value. A node is
// decoded only after its checksum has matched.
type node []byte

// nodeHead is the size of a node's level and count.
const nodeHead = 3

// appendLeaf appends to b an encoded leaf whose only entry is e.
func appendLeaf(b []byte, e Entry) []byte {
	const first = nodeHead + 2*4 // the entry comes after the head and two offsets
	start := len(b)
	b = append(b, 0, 0, 1) // level 0, count 1
	b = order.AppendUint32(b, first)
	b = order.AppendUint32(b, 0) // the entry's end, which is filled in below
	b = appendEntry(b, e)
	order.PutUint32(b[start+first-4:], uint32(len(b)-start))
	return b
}

func appendEntry(b []byte, e Entry) []byte {
	return append(append(binary.AppendUvarint(b, uint64(len(e.Key))), e.Key...), e.Value...)
}

// entryList holds entries that are to go into new nodes. They are encoded as in a node, so a
// merge, which writes a new version of the tree, can move the entries of an old node into a new one
// without decoding them.
type entryList struct {
	data []byte
	ends []int // the end of each entry in data
}

func (r *entryList) count() int { return len(r.ends) }

// size returns about how many bytes the first n entries take in a node: their own bytes, and a
// 4-byte offset for each.
func (r *entryList) size(n int) int { return r.ends[n-1] + 4*n }

func (r *entryList) add(e Entry) {
	r.data = appendEntry(r.data, e)
	r.ends = append(r.ends, len(r.data))
}

// addFrom adds the entries of the node n from i up to but not including end.
func (r *entryList) addFrom(n node, i, end int) {
	shift := len(r.data) - n.offset(i)
	r.data = append(r.data, n[n.offset(i):n.offset(end)]...)
	for ; i < end; i++ {
		r.ends = append(r.ends, n.offset(i+1)+shift)
	}
}

// moveToNode removes the first n entries from r, and appends to b an encoded node of the given
// level that has them.
func (r *entryList) moveToNode(b []byte, level, n int) []byte {
	// Write the level, the count, the n+1 offsets and the entries. first is the first
	// entry's offset.
	first, length := nodeHead+4*(n+1), r.ends[n-1]
	b = order.AppendUint32(order.AppendUint16(append(b, byte(level)), uint16(n)), uint32(first))
	for _, end := range r.ends[:n] {
		b = order.AppendUint32(b, uint32(first+end))
	}
	b = append(b, r.data[:length]...)
	// Move the remaining entries to the front of the list.
	for i, end := range r.ends[n:] {
		r.ends[i] = end - length
	}
	r.data = append(r.data[:0], r.data[length:]...)
	r.ends = r.ends[:len(r.ends)-n]
	return b
}

func (n node) level() int { return int(n[0]) }
func (n node) count() int { return int(order.Uint16(n[1:])) }

func (n node) offset(i int) int { return int(order.Uint32(n[nodeHead+4*i:])) }

func (n node) entry(i int) (key, value []byte) {
	// offset i in the high half, offset i+1 in the low half
	bounds := order.Uint64(n[nodeHead+4*i:])
	b := n[bounds>>32 : uint32(bounds) : uint32(bounds)]
	// size is the key's length, and skip is the length of its varint.
	size, skip := binary.Uvarint(b)
	return b[skip:][:size:size], b[skip:][size:]
}

func (n node) key(i int) []byte {
	key, _ := n.entry(i)
	return key
}

func (n node) child(i int) ref {
	_, value := n.entry(i)
	return readRef(value)
}

// search looks for key in n, and reports whether an entry has exactly that key. In a leaf, it
// returns the position of the first key that is not below key. In a branch, it returns the position
// of the child that covers key.
func (n node) search(key []byte) (i int, found bool) { return n.searchFrom(0, key) }

// searchFrom is like search, but considers only the entries from position first on.
func (n node) searchFrom(first int, key []byte) (i int, found bool) {
	i = first
	for end := n.count(); i < end; {
		mid := (i + end) / 2
		switch c := bytes.Compare(n.key(mid), key); {
		case c == 0:
			return mid, true
		case c < 0:
			i = mid + 1
		default:
			end = mid
		}
	}
	// i is now the first entry above key. In a branch, each entry has its child's first key, so key
	// belongs to the child before i.
	if n.level() > 0 {
		i = max(i-1, first)
	}
	return i, false
}
