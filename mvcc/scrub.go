package mvcc

import (
	"cmp"
	"errors"

	"flotilla"
	"flotilla/internal/util/guard"
	"flotilla/mvcc/internal/tree"
)

const (
	// scrubSlice is how many bytes of a file are read between two pauses.
	scrubSlice = 256 << 10
	// scrubOpening is the cost of opening a file and checking its headers, expressed as a number of
	// bytes read. With it, the caller's pauses also slow down the scrub of thousands of tiny files.
	scrubOpening = 16 << 10
)

// Scrub serves hooks.Keyspaces. It reads the files of all keyspaces in the background,
// to find damage before a client needs the data.
//
// Each keyspace has a Machine, whose current state is its view. view.data.Stored is the tree of
// keys as last committed to the file, and its File is nil if there is no file yet.
//
// Scrub reads each tree in slices, and calls wait after each, so that the caller can set the pace.
// An error from wait ends the scrub. Each slice begins at the key where the last one ended, in the
// newest view. No view is held during a pause, so a slow scrub keeps neither old changes in memory
// nor a replaced file on the disk.
//
// A machine whose file is damaged stops, as if a read had found the damage. But if the operating
// system's page cache still has the right bytes, the file is repaired from there and the machine
// goes on. The result damaged counts the files of both kinds.
func (s *Store) Scrub(wait func(bytes int) error) (bytes int64, damaged int, err error) {
	for _, g := range s.Groups() {
		m := s.Lookup(g)
		if m == nil || m.failure() != nil {
			continue
		}

		var waitErr error
		// RunUnlessSuspended turns a panic into an error of this keyspace alone.
		failed := s.options.Guard.RunUnlessSuspended(g, "the scrub", func() error {
			return m.scrub(func(n int64) bool {
				bytes += n
				waitErr = wait(int(n))
				return waitErr == nil
			})
		})
		switch {
		case waitErr != nil:
			return bytes, damaged, waitErr
		case errors.Is(failed, flotilla.ErrDamaged), failed == nil && m.view.Load().data.Stored.File.Refreshed():
			// The file is damaged, or it was damaged and has been repaired from the page cache
			// (Refreshed).
			damaged++
		case !errors.Is(failed, ErrClosed):
			// Keep the first error, if any, and go on with the other files.
			err = cmp.Or(err, failed)
		}
	}
	return bytes, damaged, err
}

// scrub reads the machine's file in slices, and calls proceed with the size of each. It stops if
// proceed returns false.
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
	// A writer may add keys faster than they are read. So read at most about twice stored.Live, the
	// size that the tree had at the start. The rest is left to the next scrub.
	for left := 2*stored.Live + scrubSlice; left > 0; {
		next, n, err := m.scrubFrom(from)
		if err != nil || !proceed(n) || next == nil {
			return err
		}
		from, left = next, left-n
	}
	return nil
}

// scrubHeader checks the header of the file. handleFileError stops the machine if it is damaged.
func (m *Machine) scrubHeader() error {
	if !m.fileMu.TryLock() {
		return nil // the file is being written, so its header is about to change
	}
	defer m.fileMu.Unlock()
	if stored := m.view.Load().data.Stored; stored.File != nil {
		return m.handleFileError(stored.File, stored.CheckHeader())
	}
	return nil
}

// scrubFrom checks the slice that begins at the key from, and returns the key of the next slice, or
// nil at the end. Unlike Machine.read, it does not count as a use of the machine, so an idle
// keyspace stays idle.
func (m *Machine) scrubFrom(from []byte) (next []byte, bytes int64, err error) {
	var stored tree.Version
	guard.Locked(&m.mu, func() {
		err = m.err
		if err == nil {
			stored = m.view.Load().data.Stored
			// Keep the file open while it is read outside the lock.
			err = stored.File.Hold()
		}
	})
	if err == nil {
		defer stored.File.Release()
		next, bytes, err = stored.Check(from, scrubSlice)
	}
	return next, bytes, m.handleFileError(stored.File, err)
}

// closeIdle closes the file again if the machine is idle. The periodic Tick closes idle files too,
// but it visits only active machines, so the file that the scrub has opened would stay open.
func (m *Machine) closeIdle() {
	m.mu.Lock()
	defer m.mu.Unlock()
	if !m.active {
		m.view.Load().data.Stored.File.CloseIfIdle()
	}
}
