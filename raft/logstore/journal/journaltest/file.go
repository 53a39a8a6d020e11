// Package journaltest simulates the file under a journal, for tests and simulators.
package journaltest

import (
	"bytes"
	"syscall"

	"flotilla/raft/logstore/journal"
)

// File is a journal.File in memory whose writes are durable only after Sync. The zero value is an
// empty file.
type File struct {
	// SyncErr, if set, fails every Sync.
	SyncErr error
	// Full refuses writes that would lengthen the file.
	Full bool
	// Writes and Syncs count the calls.
	Writes, Syncs int

	durable []byte
	// unsynced are the writes since the last Sync. data holds their bytes, one after another.
	unsynced []write
	data     []byte
}

type write struct{ off, n int }

// WriteAt implements journal.File.
func (f *File) WriteAt(b []byte, off int64) (int, error) {
	f.Writes++
	if more := int(off) + len(b) - len(f.durable); more > 0 {
		if f.Full {
			return 0, syscall.EDQUOT
		}
		f.durable = append(f.durable, make([]byte, more)...)
	}
	f.unsynced = append(f.unsynced, write{off: int(off), n: len(b)})
	f.data = append(f.data, b...)
	return len(b), nil
}

// Sync implements journal.File.
func (f *File) Sync() error {
	f.Syncs++
	if f.SyncErr != nil {
		return f.SyncErr
	}
	data := f.data
	for _, w := range f.unsynced {
		copied := copy(f.durable[w.off:], data[:w.n])
		data = data[copied:]
	}
	f.unsynced, f.data = f.unsynced[:0], f.data[:0]
	return nil
}

// Unsynced returns how many sectors were written since the last Sync.
func (f *File) Unsynced() int { return len(f.data) / journal.SectorBytes }

// Cut returns what a power cut would leave of f. kept says how many leading bytes of each unsynced
// sector reach the disk.
func (f *File) Cut(kept func(sector int) int) []byte {
	image, sector := bytes.Clone(f.durable), 0
	for _, w := range f.unsynced {
		for off := w.off; off < w.off+w.n; off += journal.SectorBytes {
			copy(image[off:], f.data[sector*journal.SectorBytes:][:kept(sector)])
			sector++
		}
	}
	return image
}
