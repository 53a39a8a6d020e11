package ops

import (
	"flotilla/internal/admin/status/diagnose"
	"flotilla/raft/wire"
)

// Diagnose is the operation that explains why a keyspace is full or slow. "flotilla keyspace show"
// uses it. The reply contains names of keys, so it needs the same rights as an export of the
// keyspace.
var Diagnose = NewCommand[KeyspaceRequest, Diagnosis](Op{
	Name:   "keyspace diagnose",
	Action: "diagnose keyspace",
	Rights: DataReaders,
	Retry:  Read,
	Audit:  Quiet,
})

// Diagnosis is the result of Diagnose. Space says what takes the keyspace's space, and Callers
// describes the requests of its clients.
type Diagnosis struct {
	Space   Space           `json:"space"`
	Callers diagnose.Report `json:"callers"`
	// WriteRate is zero if the keyspace has none.
	WriteRate WriteRate `json:"write_rate,omitzero" record:",optional"`
}

// WriteRate says how a keyspace fares under its setting write-rate, at all reachable nodes.
type WriteRate struct {
	// Limit is the rate in bytes a second. FromCluster says that the keyspace has none of its own.
	Limit       int64 `json:"bytes_per_second"`
	FromCluster bool  `json:"from_cluster"`
	// Bytes is what has counted against the rate in the last ten seconds. Waits counts the writes
	// that were held back in that time, and WaitUS is the sum of their waits in microseconds.
	Bytes  int64 `json:"last_10s_bytes"`
	Waits  int64 `json:"last_10s_waits"`
	WaitUS int64 `json:"last_10s_wait_us"`
}

// Space says what the size of a keyspace consists of, at one replica.
type Space struct {
	// Node is the node of that replica. If no replica has answered, only Problem is set.
	Node     wire.NodeID `json:"node,string"`
	Revision int64       `json:"revision"`
	Keys     int64       `json:"keys"`
	// Compacted is the revision of the last compaction, or 0.
	Compacted int64 `json:"compact_revision"`
	// LiveBytes is what a compaction at Revision would leave, including leases and users.
	// HistoryBytes is what it would free.
	LiveBytes    int64     `json:"live_bytes"`
	HistoryBytes int64     `json:"history_bytes"`
	Retention    Retention `json:"compaction,omitzero"`
	// Prefixes lists the key prefixes that take the most space. It may have been counted at an
	// earlier revision than Revision. Pending says that a new count is under way, so that asking
	// again later gives a newer list.
	Prefixes diagnose.PrefixListing `json:"prefixes,omitzero"`
	Pending  bool                   `json:"prefixes_pending,omitzero"`
	// Problem says why some of the other fields could not be filled, or is empty.
	Problem string `json:"problem,omitzero"`
}

// Retention describes the setting "compaction" of a keyspace. Value is the value in effect, and
// Source says where that value comes from. Keeps says in words how much history it keeps.
type Retention struct {
	Value  string `json:"value"`
	Source string `json:"source"`
	Keeps  string `json:"keeps"`
}

// Compact is the operation that discards a keyspace's history before a revision. It proposes the
// same command as etcd's Compact, so replicas of all versions can apply it.
var Compact = NewCommand[CompactRequest, Compaction](Op{
	Name:   "keyspace compact",
	Action: "compact keyspace",
	Rights: Admins,
	Retry:  Idempotent,
	Audit:  LogChange,
})

// CompactRequest is the request of Compact. Revision is the oldest revision to keep, or 0 for the
// current one.
type CompactRequest struct {
	Keyspace string `max:"text"`
	Revision int64
}

// Compaction is the state of a keyspace after Compact.
type Compaction struct {
	Compacted int64 `json:"compact_revision"`
	// FreedBytes is how much the size has fallen during the operation. Concurrent writes make it
	// smaller than what the compaction has really freed.
	FreedBytes int64 `json:"freed_bytes"`
	SizeBytes  int64 `json:"size_bytes"`
	QuotaBytes int64 `json:"quota_bytes"`
	// NoSpace says that the keyspace's alarm for a full quota is raised.
	NoSpace bool `json:"nospace"`
}
