package tree

import (
	"bytes"
	"unsafe"
)

// Layer holds changes in memory. The zero Layer is empty.
//
// Apply makes a new state with each batch, and readers keep old ones for as long as they like. Copying anything for that would cost
// more than the batch. So a Layer is only a moment in a skiplist, which all its copies share, and which keeps every change. Set adds
// to the list and moves this copy's moment on. The other copies stay as they are, and may be read meanwhile without a lock.
//
// One goroutine at a time may call Set, Undo or Trim on any of the copies.
type Layer struct {
	list   *skiplist
	moment address
	items  int32 // at least the number of its keys
	Bytes  int64 // the memory that it took up to its moment, with what is overwritten, undone or not used yet
}

// Undo is what takes one change back.
type Undo struct{ item address }

// Set stores a copy of key and value. A nil value hides the key in the layers below.
func (l *Layer) Set(key, value []byte) Undo {
	if l.Trim(); l.list == nil {
		l.list = &skiplist{arena: arena{bytes: int64(unsafe.Sizeof(skiplist{}))}}
	}
	item := l.list.set(key, value)
	l.moment, l.items, l.Bytes = l.list.next, int32(l.list.items), l.list.bytes
	return Undo{item}
}

// Undo takes back the latest change that stands. No copy that has this change may be used afterwards.
func (l *Layer) Undo(u Undo) { l.list.undo(u.item) }

// Trim parts l from the changes that were made to a copy of it, if there are any. It does so by copying its content, so those changes
// no longer take memory once the other copies are gone.
func (l *Layer) Trim() {
	if l.list != nil && l.moment != l.list.next {
		*l = l.rebuilt()
	}
}

func (l Layer) rebuilt() (own Layer) {
	for c := l.seek(nil, nil); c.item != 0; c.next() {
		own.Set(c.Key, c.Value)
	}
	return own
}

// Changes returns the layer's content for Merge.
func (l Layer) Changes() []Entry {
	changes := make([]Entry, 0, l.items)
	for c := l.seek(nil, nil); c.item != 0; c.next() {
		changes = append(changes, c.Entry)
	}
	return changes
}

func (l Layer) get(key []byte) (value []byte, found bool) {
	if l.list == nil {
		return nil, false
	}
	return l.list.valueAt(l.list.find(key), l.moment)
}

// cursor is a place in a layer.
type cursor struct {
	Entry
	item  address // 0 after the end
	layer Layer
	to    []byte
}

// seek returns a cursor over the keys with from <= key < to. A nil to is above all keys.
func (l Layer) seek(from, to []byte) cursor {
	c := cursor{layer: l, to: to}
	if l.list != nil {
		c.settle(l.list.seek(from, new([maxLevels]address)))
	}
	return c
}

func (c *cursor) next() { c.settle(c.layer.list.after(c.item, 0)) }

// settle moves c to the first item from this one on that its layer has.
func (c *cursor) settle(item address) {
	for list := c.layer.list; item != 0; item = list.after(item, 0) {
		key := list.key(item)
		if c.to != nil && bytes.Compare(key, c.to) >= 0 {
			break
		}
		if value, found := list.valueAt(item, c.layer.moment); found {
			c.item, c.Entry = item, Entry{key, value}
			return
		}
	}
	c.item = 0
}

// overlay walks over two layers as one. The first hides the second.
type overlay [2]cursor

func (o *overlay) next() (least Entry, found bool) {
	upper, lower := &o[0], &o[1]
	var order int
	switch {
	case upper.item == 0 && lower.item == 0:
		return least, false
	case lower.item == 0:
		order = -1
	case upper.item == 0:
		order = 1
	default:
		order = bytes.Compare(upper.Key, lower.Key)
	}
	if order >= 0 {
		least = lower.Entry
		lower.next()
	}
	if order <= 0 {
		least = upper.Entry
		upper.next()
	}
	return least, true
}
