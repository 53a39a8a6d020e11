package tree

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"slices"
)

// runs holds a table's items in the order of their keys, as far as scans have sorted them. A run is
// a sorted list of items.
//
// A table lists the keys in memory that have the same first byte (table.go). Each key is an item,
// which is identified by its address. Addresses rise in the order of allocation, so a reader sees a
// snapshot by ignoring all from a certain address on, its watermark (see Layer).
//
// The writer only appends items to a table, and leaves the sorting to the scans. A value of this
// type covers the table's first len(long)+len(short) items, in two sorted lists that never change.
// A scan that finds newer items sorts those, and stores the result in table.order for the next
// scan. It takes no lock: two scans may do the same work, and then one result is kept. New items go
// to the short run, so that a scan after each write does not copy the long run each time.
type runs struct{ long, short []address }

// ordered returns the sorted runs of t. They have all items below watermark, and may have newer
// ones too.
func (m *memory) ordered(t *table, watermark address) (r runs) {
	// A table gets a hash index when a key arrives out of order. Without one, its items are sorted
	// already.
	if t.index == nil {
		return runs{long: t.items[:t.count.Load()]}
	}
	known := t.order.Load()
	if known != nil {
		r = *known
	}

	missing := t.items[len(r.long)+len(r.short) : t.count.Load()]
	// missing has the items that are not sorted yet, in the order of their addresses. If the first
	// is too new for this reader, all are.
	if len(missing) == 0 || missing[0] >= watermark {
		return r
	}

	r.short = m.join(r.short, m.sorted(missing))

	// Fold the short run into the long one when its length exceeds four times the square root of
	// the long one's, such as 4,000 items beside a million. That balances two costs: each scan with
	// new items copies the short run, and each fold copies the long one.
	if n := int64(len(r.short)); n*n > 16*int64(len(r.long)) {
		r = runs{long: m.join(r.long, r.short)}
	}
	t.order.CompareAndSwap(known, new(r))
	return r
}

// join merges two lists of items that are sorted by key. It is quickest if b is the shorter.
func (m *memory) join(a, b []address) []address {
	if len(a) == 0 {
		return b
	}
	both := make([]address, 0, len(a)+len(b))
	for _, item := range b {
		n, _ := m.search(a, m.key(item))
		both, a = append(append(both, a[:n]...), item), a[n:]
	}
	return append(both, a...)
}

// sortable is an item with a few bytes of its key, so that a comparison need not fetch the key from
// the memory.
type sortable struct {
	// prefix has the next prefixBytes of the key, after the bytes that the sort has skipped, padded
	// with zeros. Its last byte is the number of bytes that the key had left, but at most
	// prefixBytes+1.
	prefix uint64
	item   address
}

const (
	prefixBytes = 7
	// maxPrefixPasses limits the depth of the recursion in sort. Beyond it, the rests of the keys
	// are compared directly. Without the limit, a client could force one pass per key, by choosing
	// keys such that each is a prefix of the next.
	maxPrefixPasses = 8
)

// sorted returns a copy of items that is sorted by key.
func (m *memory) sorted(items []address) []address {
	list := make([]sortable, len(items))
	for i, item := range items {
		list[i].item = item
	}
	m.sort(list, 0, maxPrefixPasses)
	items = make([]address, len(list))
	for i, s := range list {
		items[i] = s.item
	}
	return items
}

// sort orders items whose keys are distinct and share their first skip bytes. It is a radix sort in
// which a digit is prefixBytes of a key. It sorts by the next digit, and then recurses into each
// group of items with the same digit. passes is the remaining depth of that recursion.
func (m *memory) sort(list []sortable, skip, passes int) {
	if len(list) < 2 {
		return
	} else if passes == 0 {
		slices.SortFunc(list, func(a, b sortable) int {
			return bytes.Compare(m.key(a.item)[skip:], m.key(b.item)[skip:])
		})
		return
	}

	skip += m.furtherSharedBytes(list, skip)
	for i, s := range list {
		// copy fills up to 8 bytes, and the last byte is then overwritten with the number of bytes
		// copied. That length makes a short key sort before a longer one that continues with zeros.
		var prefix [prefixBytes + 1]byte
		prefix[prefixBytes] = byte(copy(prefix[:], m.key(s.item)[skip:]))
		list[i].prefix = binary.BigEndian.Uint64(prefix[:])
	}

	slices.SortFunc(list, func(a, b sortable) int { return cmp.Compare(a.prefix, b.prefix) })
	for len(list) > 0 {
		n := 1
		for n < len(list) && list[n].prefix == list[0].prefix {
			n++
		}
		m.sort(list[:n], skip+prefixBytes, passes-1)
		list = list[n:]
	}
}

// furtherSharedBytes returns how many bytes all keys in list have in common after their first skip
// bytes.
func (m *memory) furtherSharedBytes(list []sortable, skip int) int {
	common := m.key(list[0].item)[skip:]
	for _, s := range list[1:] {
		if key := m.key(s.item)[skip:]; !bytes.HasPrefix(key, common) {
			common = common[:sharedBytes(key, common)]
		}
	}
	return len(common)
}

// sharedBytes returns the length of the beginning that a and b have in common.
func sharedBytes(a, b []byte) (n int) {
	const block = 64
	limit := min(len(a), len(b))
	for n+block <= limit && bytes.Equal(a[n:n+block], b[n:n+block]) {
		n += block
	}
	for n < limit && a[n] == b[n] {
		n++
	}
	return n
}

// cursor iterates over the keys of a layer in order. It goes through the tables one by one, and
// merges the two runs of each. Entry is the current key and its value. The iteration ends before
// the key to, or at the end of the layer if to is nil.
type cursor struct {
	Entry
	valid  bool // false after the end
	layer  Layer
	to     []byte
	rest   runs     // the items of the current table that are still to come
	tables []*table // the tables after the current one
}

// seek returns a cursor over the keys with from <= key < to. A nil to means that there is no
// upper bound.
func (l Layer) seek(from, to []byte) cursor {
	if l.memory == nil {
		return cursor{}
	}
	c := cursor{layer: l, to: to, tables: l.memory.tablesFrom(from)}
	if c.nextTable() {
		long, _ := l.memory.search(c.rest.long, from)
		short, _ := l.memory.search(c.rest.short, from)
		c.rest = runs{c.rest.long[long:], c.rest.short[short:]}
		c.next()
	}
	return c
}

// nextTable moves to the next table, and reports whether there is one. It does not sort a table
// that lies beyond the cursor's end.
func (c *cursor) nextTable() bool {
	if len(c.tables) == 0 {
		return false
	}
	t := c.tables[0]
	// t.firstByte is the first byte of all keys of t, and so a lower bound for them. Table 0 is
	// never skipped, because it also holds the empty key, for which that is not true.
	if c.to != nil && t.firstByte > 0 && bytes.Compare([]byte{t.firstByte}, c.to) >= 0 {
		return false
	}
	c.rest = c.layer.memory.ordered(t, c.layer.watermark)
	c.tables = c.tables[1:]
	return true
}

// next moves to the next key that has a change below the layer's watermark.
func (c *cursor) next() {
	m, r := c.layer.memory, &c.rest
	for c.valid = false; !c.valid; {
		// Take the smaller of the first items of the two runs. If both runs are used up, go on to
		// the next table, or end if there is none.
		var item address
		switch {
		case len(r.short) > 0 && (len(r.long) == 0 || bytes.Compare(m.key(r.short[0]), m.key(r.long[0])) < 0):
			item, r.short = r.short[0], r.short[1:]
		case len(r.long) > 0:
			item, r.long = r.long[0], r.long[1:]
		case c.nextTable():
			continue
		default:
			return
		}
		c.Key = m.key(item)
		if c.to != nil && bytes.Compare(c.Key, c.to) >= 0 {
			return
		}
		c.Value, c.valid = m.valueAt(item, c.layer.watermark)
	}
}

// overlay iterates over two layers as if they were one. If both have a key, the entry of the first
// hides that of the second.
type overlay [2]cursor

func (o *overlay) next() (smallest Entry, found bool) {
	upper, lower := &o[0], &o[1]
	if !upper.valid && !lower.valid {
		return Entry{}, false
	}
	first := upper
	if !upper.valid {
		first = lower
	} else if lower.valid {
		switch bytes.Compare(lower.Key, upper.Key) {
		case -1:
			first = lower
		case 0:
			lower.next() // the upper entry hides this one
		}
	}
	smallest = first.Entry
	first.next()
	return smallest, true
}
