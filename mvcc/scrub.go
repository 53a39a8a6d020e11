package mvcc

import (
	"cmp"
	"errors"

	"flotilla"
	"flotilla/internal/replica/guard"
	"flotilla/mvcc/internal/tree"
)

const (
	// scrubSlice is how much of a file is read between two pauses. No view is held during a pause,
	// so a slow scrub keeps neither layers in memory nor a replaced file on the disk.
	scrubSlice = 256 << 10
	// scrubOpening is how many bytes opening a file and checking its headers count as. It paces a
	// node with thousands of tiny files.
	scrubOpening = 16 << 10
)

// Scrub implements flotilla.KeyspaceFiles. It reads all files to find damage early, and calls wait
// after each slice. A machine whose file is damaged stops, as if a read had found the damage.
// Damage that could be repaired from the page cache is only counted.
func (s *Store) Scrub(wait func(bytes int) error) (bytes int64, damaged int, err error) {
	for _, g := range s.Groups() {
		m := s.Lookup(g)
		if m == nil || m.failure() != nil {
			continue
		}

		var stop error
		failed := s.options.Guard.Attempt(g, "the scrub", func() error {
			return m.scrub(func(n int64) bool {
				bytes += n
				stop = wait(int(n))
				return stop == nil
			})
		})
		switch {
		case stop != nil:
			return bytes, damaged, stop
		case errors.Is(failed, flotilla.ErrDamaged), failed == nil && m.view.Load().data.Stored.File.Refreshed():
			// Refreshed means that damage on the disk was repaired from the page cache.
			damaged++
		case !errors.Is(failed, ErrClosed):
			err = cmp.Or(err, failed) // the other files are still read
		}
	}
	return bytes, damaged, err
}

// scrub reads the machine's file in slices, and calls proceed with the size of each.
func (m *Machine) scrub(proceed func(bytes int64) bool) error {
	stored := m.view.Load().data.Stored
	if stored.File == nil {
		return nil
	}
	if err := m.scrubHeader(); err != nil || !proceed(scrubOpening) {
		return err
	}
	defer m.closeIdle()

	var from []byte
	// Bound the pass at twice the file's content, because a writer may add keys faster than they
	// are read. The rest is left to the next pass.
	for left := 2*stored.Live + scrubSlice; left > 0; {
		next, n, err := m.scrubFrom(from)
		if err != nil || !proceed(n) || next == nil {
			return err
		}
		from, left = next, left-n
	}
	return nil
}

func (m *Machine) scrubHeader() error {
	if !m.fileMu.TryLock() {
		return nil // a new header is being written
	}
	defer m.fileMu.Unlock()
	if stored := m.view.Load().data.Stored; stored.File != nil {
		return m.handleFileError(stored.File, stored.CheckHeader())
	}
	return nil
}

// scrubFrom checks one slice. Unlike read, it does not count as a use, so an idle keyspace
// stays idle.
func (m *Machine) scrubFrom(from []byte) (next []byte, bytes int64, err error) {
	var stored tree.Version
	guard.Locked(&m.mu, func() {
		err = m.err
		if err == nil {
			stored = m.view.Load().data.Stored
			err = stored.File.Hold()
		}
	})
	if err == nil {
		defer stored.File.Release()
		next, bytes, err = stored.Check(from, scrubSlice)
	}
	return next, bytes, m.handleFileError(stored.File, err)
}

// closeIdle closes the file of a machine that Tick does not visit.
func (m *Machine) closeIdle() {
	m.mu.Lock()
	defer m.mu.Unlock()
	if !m.active {
		m.view.Load().data.Stored.File.CloseIfIdle()
	}
}
