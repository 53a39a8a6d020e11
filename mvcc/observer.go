package mvcc

import (
	"flotilla/mvcc/state"
	"flotilla/raft/wire"
)

// Lease is a lease's id, granted TTL and stamp.
type Lease = state.Lease

// Observer hears of changes in a Store's machines, once readers can see them. Calls for one group come in order. They may call
// Store.Lookup and Machine.Summary, and must not block. Any field may be nil.
type Observer struct {
	Advanced   func(g wire.GroupID, revision int64)
	Leased     func(g wire.GroupID, l Lease) // granted or renewed
	LeaseEnded func(g wire.GroupID, id int64)
	Replaced   func(g wire.GroupID) // the machine was made, or has restored a snapshot
	Ended      func(g wire.GroupID) // the replica has left this node
}

// Event is one change of one key. Its bytes stay valid and must not be changed.
type Event struct {
	Key      []byte
	Revision int64
	Deleted  bool
	KV       []byte // an mvccpb.KeyValue; for a deletion, key and revision
	Prev     []byte // the pair at the revision before; nil if there was none, it is compacted, or nobody asked
}

// Changes is a piece of a keyspace's history.
type Changes struct {
	Events    []Event // whole revisions, in order
	Through   int64   // no event up to this revision is missing; at most Revision
	Revision  int64   // of the keyspace
	Compacted int64   // if not 0, the history begins only here, and there are no Events
}
