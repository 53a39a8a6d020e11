package etcdfile

import (
	"flotilla/internal/format/mvccwire"
	"flotilla/internal/format/state"
)

// Largest describes the largest writes in a history, which show what limits on requests its
// clients need.
type Largest struct {
	// PairBytes is the size of one key and its value.
	PairBytes int64
	// RevisionBytes is that of all keys and values which one revision has put, and RevisionPuts
	// their number. Deletions do not count, because one small request can make any number of them.
	RevisionBytes, RevisionPuts int64

	revision, bytes, puts int64 // of the last record's revision
}

// Add takes the next record of a history into account.
func (l *Largest) Add(r state.Record) {
	if r.Deleted {
		return
	}
	if r.Revision != l.revision {
		l.revision, l.bytes, l.puts = r.Revision, 0, 0
	}
	kv, _ := mvccwire.ReadKeyValue(r.KV) // a state's writer and reader both refuse a malformed one
	size := int64(len(kv.Key) + len(kv.Value))
	l.bytes, l.puts = l.bytes+size, l.puts+1
	l.PairBytes = max(l.PairBytes, size)
	l.RevisionBytes = max(l.RevisionBytes, l.bytes)
	l.RevisionPuts = max(l.RevisionPuts, l.puts)
}
