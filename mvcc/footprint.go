package mvcc

import "flotilla/internal/tenant/filesize"

const (
	// maxKeyCopies is how many copies of a key the index may hold. The key is in the table of
	// latest versions and under its lease, and each of those is in a leaf and in up to two
	// branches.
	maxKeyCopies = 6
)

// Footprint estimates the space that a keyspace takes on a disk, in bytes. The quota counts a key
// once, but the file has it up to seven times, and a delete writes it again. So disk space must be
// calculated from these figures. They differ between replicas.
type Footprint struct {
	// Size is the size that counts towards the quota. A snapshot is no larger.
	Size int64
	// File is the content of the file once all changes are in it, and so the size of a copy.
	File int64
	// Index is the part of File that leads from keys to their records.
	Index int64
	// Delete is how many bytes a delete of all keys writes, both new entries and rewritten ones.
	Delete int64
}

// Footprint returns the present footprint. It leaves the file closed.
func (m *Machine) Footprint() Footprint { return m.view.Load().footprint() }

func (v *view) footprint() Footprint {
	f := Footprint{Size: v.size(), File: v.data.Stored.Live + v.dirty()}
	// The index is what remains of the file without the records that have not been swept. The quota
	// charges recordOverhead for a record, but in the file it takes only filesize.Entry.
	records := v.written - v.sweep.removed - v.keys*(recordOverhead-filesize.Entry)
	f.Index = min(max(f.File-records, 0), maxKeyCopies*f.Size)
	// A delete writes three things, which are the three terms of f.Delete below. The first is the
	// index again. The second is a record for each key, which holds the key and so is no larger
	// than the key's share of the index or of the data. The third is an entry of the history for
	// each key, which holds at most maxHistoryKey bytes of the key. inUse is the size without the
	// history that a compaction could free.
	inUse := v.summary().SizeInUse
	indexInUse := min(f.Index, maxKeyCopies*inUse)
	f.Delete = indexInUse + min(indexInUse, inUse) + min(indexInUse, v.keys*(maxHistoryKey+filesize.Entry))
	return f
}
