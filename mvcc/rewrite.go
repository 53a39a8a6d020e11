package mvcc

import (
	"bytes"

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
		return r.copy.Settle() // one large sync at the end would delay the syncs of the log
	})
	if err != nil {
		m.dropRewrite()
	}
	return err
}

// advance copies one slice. After the last, r.next is nil.
func (r *rewrite) advance(s *Store, from *tree.Reader) (err error) {
	first, left := r.next, s.options.FlushBytes
	if err := s.checkRoom(min(left, max(0, from.Stored.Live-r.copy.Live))); err != nil {
		return err
	}
	r.next = nil
	r.copy, err = r.copy.Append(func(yield func(key, value []byte) bool) {
		from.Scan(first, []byte{0xff}, func(key, value []byte) bool {
			if left <= 0 {
				r.next = bytes.Clone(key)
				return false
			}
			left -= int64(len(key) + len(value))
			return yield(key, value)
		})
	})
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
