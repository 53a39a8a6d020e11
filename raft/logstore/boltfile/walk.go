package boltfile

import "errors"

// Place is the location of a value in the file: its offset and length.
type Place struct {
	Off, N int64
}

// Walker visits all keys of a B+tree in a bbolt file, in order. It reads the pages itself, and can
// go on past damage. The caller sets Bad, and either Use or Note.
type Walker struct {
	// Own is for large values, each of which the log stores in a nested bucket of its own. Own is
	// the key of the value within that bucket. The walk presents such a bucket as if it were
	// that value.
	Own []byte
	// buf holds the leaf that is being visited. inner holds the leaf of a nested bucket.
	buf, inner []byte
	// Use gets each key and its value, both valid during the call, and the value's location. Its
	// error ends the walk.
	Use func(key, value []byte, at Place) error
	// Note is called if Use is nil. It gets only the locations, so no value is read. The key is
	// valid during the call.
	Note func(key []byte, at Place)
	// Bad is called for each damaged location; the subtree below is skipped. Its error ends
	// the walk.
	Bad func(*Damage) error

	seen map[uint64]struct{}
}

// Walk visits the tree under root. Its error is one of the disk, or of Use or Bad.
func (w *Walker) Walk(root Page) error {
	w.seen = map[uint64]struct{}{}
	return w.walk(root, 0)
}

func (w *Walker) walk(pg Page, depth int) error {
	// A damaged pointer could form a cycle, so remember the pages that were visited. An inline page
	// lies within another page and has no id, so it is not tracked.
	if !pg.inline {
		if _, again := w.seen[pg.id]; again || depth > maxDepth {
			return w.Bad(pg.p.corrupt(pageKey(pg.id), "page is reached twice"))
		}
		w.seen[pg.id] = struct{}{}
	}
	if !pg.branch {
		return w.leaf(pg)
	}

	var reuse []byte // the buffer of the previous child
	for i := range pg.count {
		e, err := pg.element(i)
		var child Page
		if err == nil {
			child, err = pg.p.page(e.child, reuse)
		}
		if err == nil {
			reuse = child.buf
			err = w.walk(child, depth+1)
		} else {
			err = w.report(err)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func (w *Walker) leaf(pg Page) error {
	// Use needs the values, so read the whole page.
	if w.Use != nil {
		var err error
		w.buf, err = pg.fill(w.buf)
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
	leaf, blob, err := pg.blob(e, w.Own)
	if err != nil {
		return err
	}

	at := Place{Off: leaf.start + blob.off, N: blob.n}
	if w.Use == nil {
		w.Note(e.key, at)
		return nil
	}
	if e.bucket {
		w.inner, err = leaf.fill(w.inner)
		if err != nil {
			return err
		}
	}

	value, err := leaf.bytes(blob.off, blob.n)
	if err != nil {
		return err
	}
	return w.Use(e.key, value, at)
}

// report passes damage to Bad and returns every other error.
func (w *Walker) report(err error) error {
	if c, ok := errors.AsType[*Damage](err); ok {
		return w.Bad(c)
	}
	return err
}
