package mvcc

import "flotilla/internal/format/filesize"

const (
	// maxKeyCopies is how many copies of a key the index may hold. The index is the part of a
	// keyspace's file that leads from keys to their records. It lists a key in two tables: that of
	// the latest versions, and that of the keys of each lease. In each table, the key is in a leaf
	// of the file's tree and in up to two branches.
	maxKeyCopies = 6
)

// Footprint estimates the space that a keyspace takes on a disk, in bytes. Each change of a key is
// stored as a record. The quota counts the key once, but the file has it up to seven times: in the
// record, and maxKeyCopies times in the index. A delete writes the key again. So disk space must be
// calculated from these figures, and not from the quota. They differ between replicas.
type Footprint struct {
	// Size is the size that counts towards the quota. A snapshot is no larger.
	Size int64
	// File is the size of the file without its garbage, once the changes that are only in memory
	// have been written. A fresh copy of the file has that size.
	File int64
	// Index is the part of File that leads from keys to their records.
	Index int64
	// Delete is how many bytes a delete of all keys writes, both new entries and rewritten ones.
	Delete int64
}

// Footprint returns the present footprint. It uses only counters in memory, so it does not open the
// file.
func (m *Machine) Footprint() Footprint { return m.view.Load().footprint() }

// footprint estimates the footprint of v, the keyspace's state after some batch of commands.
func (v *view) footprint() Footprint {
	f := Footprint{Size: v.size(), File: v.data.Stored.Live + v.dirty()}
	// The index is the file minus its records. The records in the file are all that were ever
	// written, minus those that the sweep has removed after compactions. Both counters include
	// recordOverhead for each record, as the quota does, but the overhead in the file is only
	// filesize.Entry. The last term takes off that difference once for each existing key.
	records := v.written - v.sweep.removed - v.keys*(recordOverhead-filesize.Entry)
	f.Index = min(max(f.File-records, 0), maxKeyCopies*f.Size)
	// A delete of all keys affects only the keys that exist now. So inUse is the size without the
	// history that a compaction could free, and indexInUse bounds the index of those keys. The
	// delete writes three things, which are the three terms of f.Delete:
	//   - The index, once more.
	//   - A record of each key's deletion. It holds the key, and so is no larger than the key's
	//     share of the index or of the data.
	//   - An entry in the history table for each key, with at most maxHistoryKey bytes of the key.
	inUse := v.summary().SizeInUse
	indexInUse := min(f.Index, maxKeyCopies*inUse)
	f.Delete = indexInUse + min(indexInUse, inUse) + min(indexInUse, v.keys*(maxHistoryKey+filesize.Entry))
	return f
}
