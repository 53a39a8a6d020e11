package boltfile

import "errors"

// Place is the location of a value in the file: its offset and length.
type Place struct {
	Off, N int64
}

// Walker visits all keys of a B+tree in a bbolt file, in order. It reads the pages itself, without
// bbolt, and so can go on past damage. The caller sets Bad, and either Use or Note.
//
// The tree consists of pages, each with a number of elements. In a branch page, an element points
// to a child page. In a leaf page, it has a key and either a value or a nested bucket, which is a
// tree of its own. The log stores a small value directly, and a large value as the only entry of a
// nested bucket. The walk presents such a bucket as if it were that value.
type Walker struct {
	// Own is the key under which a large value is stored in its nested bucket.
	Own []byte
	// leafBuf holds the leaf that is being visited. nestedBuf holds the leaf of a nested bucket.
	leafBuf, nestedBuf []byte
	// Use is called with each key, its value and the value's location. key and value are valid only
	// during the call. If Use returns an error, the walk ends.
	Use func(key, value []byte, at Place) error
	// Note is called instead of Use if Use is nil. It gets only keys and locations, so no value is
	// read. key is valid only during the call.
	Note func(key []byte, at Place)
	// Bad is called for each damaged page or element, and whatever lies below that is skipped. If
	// Bad returns an error, the walk ends.
	Bad func(*Damage) error

	// seen has the ids of the pages that were visited.
	seen map[uint64]struct{}
}

// Walk visits the tree under root. It returns an I/O error, or an error of Use or Bad.
func (w *Walker) Walk(root Page) error {
	w.seen = map[uint64]struct{}{}
	return w.walk(root, 0)
}

func (w *Walker) walk(pg Page, depth int) error {
	// A damaged pointer could form a cycle, so remember the pages that were visited. An inline page
	// lies within another page and has no id, so it is not tracked.
	if !pg.inline {
		if _, again := w.seen[pg.id]; again || depth > maxDepth {
			return w.Bad(pg.file.corrupt(pageKey(pg.id), "page is reached twice"))
		}
		w.seen[pg.id] = struct{}{}
	}
	if !pg.branch {
		return w.leaf(pg)
	}

	var reuse []byte // the buffer of the previous child
	for i := range pg.count {
		child, err := pg.child(i, reuse)
		if err != nil {
			if err := w.report(err); err != nil {
				return err
			}
			continue // Bad has accepted the damage, so skip this child
		}
		reuse = child.buf
		if err := w.walk(child, depth+1); err != nil {
			return err
		}
	}
	return nil
}

// child reads the page that element i of the branch pg points to, into buf if that is large enough.
func (pg *Page) child(i int, buf []byte) (Page, error) {
	e, err := pg.element(i)
	if err != nil {
		return Page{}, err
	}
	return pg.file.page(e.child, buf)
}

// leaf visits each element of the leaf page pg, and passes damage to Bad.
func (w *Walker) leaf(pg Page) error {
	// Use needs the values, so read the whole page.
	if w.Use != nil {
		var err error
		w.leafBuf, err = pg.fill(w.leafBuf)
		if err != nil {
			return err
		}
	}
	for i := range pg.count {
		if err := w.report(w.visit(pg, i)); err != nil {
			return err
		}
	}
	return nil
}

// visit passes element i of the leaf pg to Use or Note.
func (w *Walker) visit(pg Page, i int) error {
	e, err := pg.element(i)
	if err != nil {
		return err
	}

	// The value is in this leaf, or in the leaf of a nested bucket.
	leaf, valueElem, err := pg.locateValue(e, w.Own)
	if err != nil {
		return err
	}

	at := Place{Off: leaf.start + valueElem.valueOff, N: valueElem.valueLen}
	if w.Use == nil {
		w.Note(e.key, at)
		return nil
	}
	if e.bucket {
		w.nestedBuf, err = leaf.fill(w.nestedBuf)
		if err != nil {
			return err
		}
	}

	value, err := leaf.bytes(valueElem.valueOff, valueElem.valueLen)
	if err != nil {
		return err
	}
	return w.Use(e.key, value, at)
}

// report passes err to Bad if it is a *Damage, and returns the result. It returns any other error,
// or nil, unchanged.
func (w *Walker) report(err error) error {
	if c, ok := errors.AsType[*Damage](err); ok {
		return w.Bad(c)
	}
	return err
}
