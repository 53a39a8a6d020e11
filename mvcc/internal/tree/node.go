// Package tree is an ordered map of bytes: a B+tree in an append-only file, under layers of recent changes in memory.
//
// Nothing in a file but its header is overwritten, so a Version stays readable while later ones are written. Each reference to a
// node has the node's checksum, and the header has its own. So a read returns what was written, or ErrDamaged.
package tree

import (
	"bytes"
	"encoding/binary"
	"hash/crc32"
)

// nodeBytes is the size at which nodes are cut.
const nodeBytes = 3 << 10

var (
	order      = binary.BigEndian
	castagnoli = crc32.MakeTable(crc32.Castagnoli)
)

func checksum(b []byte) uint32 { return crc32.Checksum(b, castagnoli) }

// Entry is a key with its value. Among changes, a nil Value deletes the key.
type Entry struct{ Key, Value []byte }

// size is about what e takes in a node.
func (e Entry) size() int { return len(e.Key) + len(e.Value) + 5 }

// ref locates a node. The zero ref is the empty tree.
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

// node is a level (0 for a leaf), a count, count+1 offsets, and the entries between those. An entry is the key's length, the key
// and the value. In a branch, it has a child's first key and ref. A node is decoded only after its checksum has matched.
type node []byte

const nodeHead = 3

func appendNode(b []byte, level int, entries []Entry) []byte {
	start := len(b)
	b = order.AppendUint16(append(b, byte(level)), uint16(len(entries)))
	b = append(b, make([]byte, 4*(len(entries)+1))...)
	for i, e := range entries {
		order.PutUint32(b[start+nodeHead+4*i:], uint32(len(b)-start))
		b = append(append(binary.AppendUvarint(b, uint64(len(e.Key))), e.Key...), e.Value...)
	}
	order.PutUint32(b[start+nodeHead+4*len(entries):], uint32(len(b)-start))
	return b
}

func (n node) level() int { return int(n[0]) }
func (n node) count() int { return int(order.Uint16(n[1:])) }

func (n node) entry(i int) (key, value []byte) {
	bounds := order.Uint64(n[nodeHead+4*i:])
	b := n[bounds>>32 : uint32(bounds) : uint32(bounds)]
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

// search returns the position of the first key that is not below key. In a branch, it returns the child that covers key.
func (n node) search(key []byte) (i int, found bool) {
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
	if n.level() > 0 {
		i = max(i-1, 0)
	}
	return i, false
}
