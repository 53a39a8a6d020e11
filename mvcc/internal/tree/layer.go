package tree

import (
	"bytes"

	"github.com/tidwall/btree"
)

// Layer holds changes in memory. The zero Layer is empty. Once others read a Layer, only a Fork of it may be changed.
type Layer struct {
	items *btree.BTreeG[item]
	Bytes int64 // about the memory that all its changes took
}

// item is an Entry in one allocation.
type item struct {
	data    []byte
	split   int32
	deleted bool
}

// itemOverhead is the memory of an item besides its data.
const itemOverhead = 64

func probe(key []byte) item { return item{data: key, split: int32(len(key))} }

func (i item) key() []byte { return i.data[:i.split:i.split] }

func (i item) value() []byte {
	if i.deleted {
		return nil
	}
	return i.data[i.split:]
}

func less(a, b item) bool { return bytes.Compare(a.data[:a.split], b.data[:b.split]) < 0 }

// Fork returns a copy in constant time. Calls on one Layer must not overlap.
func (l Layer) Fork() Layer {
	if l.items != nil {
		l.items = l.items.Copy()
	}
	return l
}

// Undo is what takes one change back.
type Undo struct {
	item     item
	replaced bool
}

// Set stores a copy of key and value. A nil value hides the key in the layers below.
func (l *Layer) Set(key, value []byte) Undo {
	if l.items == nil {
		// Nodes are small, because the first change after a Fork copies a path of them.
		l.items = btree.NewBTreeGOptions(less, btree.Options{Degree: 8, NoLocks: true})
	}
	i := item{append(append(make([]byte, 0, len(key)+len(value)), key...), value...), int32(len(key)), value == nil}
	l.Bytes += int64(len(i.data)) + itemOverhead
	if old, replaced := l.items.Load(i); replaced {
		return Undo{old, true}
	}
	return Undo{i, false}
}

// Undo takes back the latest change that stands.
func (l *Layer) Undo(u Undo) {
	if u.replaced {
		l.items.Set(u.item)
	} else {
		l.items.Delete(u.item)
	}
}

// Changes returns the layer's content for Merge.
func (l Layer) Changes() []Entry {
	if l.items == nil {
		return nil
	}
	changes := make([]Entry, 0, l.items.Len())
	l.items.Scan(func(i item) bool {
		changes = append(changes, Entry{i.key(), i.value()})
		return true
	})
	return changes
}

func (l Layer) get(key []byte) (item, bool) {
	if l.items == nil {
		return item{}, false
	}
	return l.items.Get(probe(key))
}

// cursor is a place in a layer, or nil after its end.
type cursor = *btree.IterG[item]

func (l Layer) seek(key []byte) cursor {
	if l.items != nil {
		if c := l.items.Iter(); c.Seek(probe(key)) {
			return &c
		}
	}
	return nil
}

// overlay walks over two layers as one. The first hides the second.
type overlay [2]cursor

func (o *overlay) next() (least item, found bool) {
	for _, c := range o {
		if c != nil && (!found || less(c.Item(), least)) {
			least, found = c.Item(), true
		}
	}
	for i, c := range o {
		if c != nil && !less(least, c.Item()) && !c.Next() {
			o[i] = nil
		}
	}
	return least, found
}
