package tree

import (
	"bytes"
	"hash/maphash"
	"slices"
	"sync/atomic"
	"unsafe"
)

// table indexes a part of the keys in a memory, the type that holds the changes which are not yet
// flushed to the file. An item is one key with its changes. It is identified by its address in the
// memory, which is never 0 (items.go).
//
// A memory has one table for each first byte of its keys. The
// table lists the items in the order in which they were added. One goroutine writes it while any
// number read it, without a lock.
//
// Keeping the keys sorted would be most of the cost of a change, and is mostly wasted. Some tables
// get their keys in rising order, some are only read by key, and some are hardly read before the
// flush. So the writer only appends. As long as each new key is greater than the last, the list is
// sorted, and a lookup is a binary search. Once a key comes out of order, the table gets a hash
// index for lookups, and a scan or flush sorts the keys when it needs them in order (order.go).
//
// A table that is full or needs an index is replaced by a copy. A reader may go on using the old
// one, which has all items that existed when the reader began.
type table struct {
	firstByte byte
	count     atomic.Int32 // the number of items
	items     []address    // only the first count are set; the length is a power of two

	// index is a hash table with open addressing, or nil while items is sorted. It has twice as
	// many slots as items has. A free slot is 0.
	//
	// A used slot holds two numbers. Its low bits, those of the mask len(index)-1, hold 1 + a
	// position in items. Its high bits are those of the key's hash. With 16 slots, a key with the
	// hash 0xabcd at position 2 has the slot value 0xabc3. So a lookup can skip most slots of other
	// keys without reading those keys.
	index []uint32
	// order caches the sorting that readers have done so far, as sorted runs of items. It is nil if
	// there has been none.
	order atomic.Pointer[runs]
}

// minTable is the capacity of a new table, in items.
const minTable = 2

const (
	// noItem is the result of a lookup that has found nothing. No item has this address.
	noItem address = 0
	// freeSlot is the value of an unused slot in table.index.
	freeSlot = 0
)

var hashSeed = maphash.MakeSeed()

func hash(key []byte) uint32 { return uint32(maphash.Bytes(hashSeed, key)) }

// firstByteOf returns the byte that selects the table of key. The empty key belongs to table 0.
func firstByteOf(key []byte) byte {
	if len(key) == 0 {
		return 0
	}
	return key[0]
}

// memoryBytes returns the bytes that t takes. For a table with an index it includes the sorted
// order, which a reader may add at any time.
func (t *table) memoryBytes() int64 {
	size := int64(unsafe.Sizeof(*t)) + int64(len(t.items)+len(t.index))*wordBytes
	if t.index != nil {
		size += int64(unsafe.Sizeof(runs{})) + int64(len(t.items))*wordBytes
	}
	return size
}

// tablesFrom returns the table of key, if there is one, and those after it.
func (m *memory) tablesFrom(key []byte) []*table {
	tables, firstByte := *m.tables.Load(), firstByteOf(key)
	for len(tables) > 0 && tables[0].firstByte < firstByte {
		tables = tables[1:]
	}
	return tables
}

// find returns the table for key, or nil if there is none, and the item of key, or noItem if there
// is none.
func (m *memory) find(key []byte) (*table, address) {
	tables := m.tablesFrom(key)
	if len(tables) == 0 || tables[0].firstByte != firstByteOf(key) {
		return nil, noItem
	}

	t := tables[0]
	if t.index != nil {
		return t, m.lookUp(t, key)
	}

	items := t.items[:t.count.Load()]
	// Without an index, the items are sorted. Skip the search for a key outside their range.
	if len(items) == 0 ||
		bytes.Compare(key, m.key(items[len(items)-1])) > 0 ||
		bytes.Compare(key, m.key(items[0])) < 0 {
		return t, noItem
	}
	if i, found := m.search(items, key); found {
		return t, items[i]
	}
	return t, noItem
}

// search returns the position of the first of the sorted items whose key is not below key.
func (m *memory) search(items []address, key []byte) (i int, found bool) {
	for end := len(items); i < end; {
		mid := (i + end) / 2
		switch c := bytes.Compare(m.key(items[mid]), key); {
		case c == 0:
			return mid, true
		case c < 0:
			i = mid + 1
		default:
			end = mid
		}
	}
	return i, false
}

// lookUp finds the item of key in the index of t, by linear probing. It may return noItem.
func (m *memory) lookUp(t *table, key []byte) address {
	sum := hash(key)
	mask := uint32(len(t.index) - 1)
	for i := sum; ; i++ {
		slot := atomic.LoadUint32(&t.index[i&mask])
		if slot == freeSlot {
			return noItem
		}
		position := slot&mask - 1
		sameHighBits := slot&^mask == sum&^mask
		if sameHighBits && bytes.Equal(m.key(t.items[position]), key) {
			return t.items[position]
		}
	}
}

// slotFor returns the free slot of the index that key belongs in, and the value to store there for
// an item at position in items.
func (t *table) slotFor(key []byte, position int) (slot *uint32, content uint32) {
	sum, mask := hash(key), uint32(len(t.index)-1)
	i := sum
	for t.index[i&mask] != freeSlot {
		i++
	}
	return &t.index[i&mask], sum&^mask | uint32(position+1)
}

// set stores a change, and returns the item of its key.
func (m *memory) set(key, value []byte) address {
	t, item := m.find(key)
	if item != noItem {
		m.update(item, value)
		return item
	}
	if t == nil {
		t = &table{firstByte: firstByteOf(key), items: make([]address, minTable)}
		m.publishTable(t)
	}

	n := int(t.count.Load())
	// The table needs an index once any key has come out of order.
	indexed := t.index != nil || (n > 0 && bytes.Compare(key, m.key(t.items[n-1])) < 0)
	isFull := n == len(t.items)
	lacksIndex := indexed && t.index == nil
	if isFull || lacksIndex {
		t = m.copyWithRoom(t, indexed)
		m.publishTable(t)
	}

	// Store the item before the count and the index slot, through which readers find it.
	item = m.newItem(key, value)
	t.items[n] = item
	t.count.Add(1)
	if indexed {
		atomic.StoreUint32(t.slotFor(key, n))
	}
	return item
}

// copyWithRoom returns a copy of old that has space for another item. If indexed is set, the copy
// has a hash index.
func (m *memory) copyWithRoom(old *table, indexed bool) *table {
	items := old.items[:old.count.Load()]
	size := len(old.items)
	if len(items) == size {
		size *= 2
	}
	t := &table{firstByte: old.firstByte, items: make([]address, size)}
	t.count.Store(int32(copy(t.items, items)))
	t.order.Store(old.order.Load())
	if indexed {
		t.index = make([]uint32, 2*size)
		for i, item := range items {
			slot, content := t.slotFor(m.key(item), i)
			*slot = content
		}
	}
	return t
}

// publishTable makes t the table for its first byte, in place of any earlier one, and updates
// m.bytes. It replaces the whole sorted list of tables, because readers use that without a lock.
func (m *memory) publishTable(t *table) {
	tables := *m.tables.Load()
	rest := m.tablesFrom([]byte{t.firstByte})
	before := tables[:len(tables)-len(rest)]
	m.bytes += t.memoryBytes() + int64(unsafe.Sizeof(t))
	if len(rest) > 0 && rest[0].firstByte == t.firstByte {
		m.bytes -= rest[0].memoryBytes() + int64(unsafe.Sizeof(t))
		rest = rest[1:]
	}
	m.tables.Store(new(slices.Concat(before, []*table{t}, rest)))
}

func newMemory() *memory {
	m := new(memory)
	m.bytes = int64(unsafe.Sizeof(*m)) + sliceBytes
	m.tables.Store(new([]*table))
	return m
}
