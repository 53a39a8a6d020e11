package etcd

import (
	"sync/atomic"

	"flotilla/mvcc/mvccwire"
	"flotilla/mvcc/watch"
)

// told is the most that this node has told clients about a keyspace. The node may acknowledge a forwarded write before its own
// replica has applied it, and it may have no replica. A new watch must not contradict those answers.
type told struct{ revision, compacted atomic.Int64 }

// note takes the revision of an answer.
func (t *told) note(revision int64) { raise(&t.revision, revision) }

// noteCommand takes a command that the keyspace has carried out.
func (t *told) noteCommand(command []byte) {
	const revision = 1 // the field of a CompactionRequest
	var fields [revision + 1]int64
	if mvccwire.Op(command[0]) == mvccwire.OpCompact && mvccwire.Decode(command[1:], fields[:], nil) == nil {
		raise(&t.compacted, fields[revision])
	}
}

// atLeast returns p, advanced to what clients were told.
func (t *told) atLeast(p watch.Position) watch.Position {
	return watch.Position{Revision: max(p.Revision, t.revision.Load()), Compacted: max(p.Compacted, t.compacted.Load())}
}

func raise(n *atomic.Int64, to int64) {
	for was := n.Load(); was < to && !n.CompareAndSwap(was, to); was = n.Load() {
	}
}
