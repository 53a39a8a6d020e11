package mvcc

import (
	"bytes"
	"sync"

	"flotilla/internal/crashpoint"
	"flotilla/mvcc/internal/tree"
)

// rewrite copies the live part of a file into a new one, slice by slice. Commits go on meanwhile, to both files. All of it runs
// under m.filing.
type rewrite struct {
	copy tree.Version
	next []byte // the copy has all keys below this one
	owed int64  // bytes committed since the last slice; the next copies as many more, so that it outruns any writer
}

// wasteful reports whether the file has more garbage than content, and enough to be worth three syncs.
func (m *Machine) wasteful() bool {
	stored := m.view.Load().data.Stored
	return stored.Garbage() > max(stored.Live, m.store.options.FlushBytes/32)
}

func (m *Machine) rewriteSlice() error {
	err := m.withFile(func(d *draft) error {
		d.data = tree.Reader{Map: tree.Map{Stored: d.data.Stored}, Once: true}
		if m.rewrite == nil {
			if err := m.store.checkRoom(d.data.Stored.Live); err != nil {
				return err
			}
			empty, err := m.create()
			if err != nil {
				return err
			}
			m.rewrite = &rewrite{copy: empty}
		}
		r, slice := m.rewrite, m.store.options.FlushBytes
		for r.owed += slice; r.owed >= slice; r.owed -= slice {
			if err := r.advance(m.store, &d.data); err != nil || d.data.Err != nil {
				return err
			}
			crashpoint.Here(crashpoint.RewriteCopied)
			if r.next == nil {
				defer m.dropRewrite()
				return m.install(r.copy, m.stored, d.sweep, func(v *view) { v.data.Stored = r.copy })
			}
		}
		return r.copy.File.Sync() // one large sync at the end would delay the syncs of the log
	})
	if err != nil {
		m.dropRewrite()
	}
	return err
}

var batches = sync.Pool{New: func() any { return new(tree.Batch) }}

// advance copies one slice. After the last, r.next is nil.
func (r *rewrite) advance(s *Store, from *tree.Reader) (err error) {
	batch, first := batches.Get().(*tree.Batch), r.next
	defer batches.Put(batch)
	batch.Reset()
	r.next = nil
	from.Scan(first, []byte{0xff}, func(key, value []byte) bool {
		if batch.Bytes() >= s.options.FlushBytes {
			r.next = bytes.Clone(key)
			return false
		}
		batch.Add(key, value)
		return true
	})
	r.copy, err = s.merge(r.copy, batch.Entries, batch.Bytes())
	return err
}

// mirror repeats a commit in the part that is copied already. If that fails, the rewrite begins anew later.
func (m *Machine) mirror(changes []tree.Entry, size int64) {
	if r := m.rewrite; r != nil {
		var err error
		r.owed += size
		if r.copy, err = r.copy.Merge(changes[:tree.Below(changes, r.next)]); err != nil {
			m.dropRewrite()
		}
	}
}

func (m *Machine) dropRewrite() {
	if m.rewrite != nil {
		m.discard(m.rewrite.copy.File)
		m.rewrite = nil
	}
}
