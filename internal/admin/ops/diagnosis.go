package ops

import (
	"flotilla/internal/format/level"
	"flotilla/internal/status/diagnose"
	"flotilla/raft/wire"
)

// Diagnose is the part of keyspace show that says why a keyspace is full or slow. Its reply names
// keys. Whoever may ask for it may also export the keyspace.
var Diagnose = NewCommand[KeyspaceRequest, Diagnosis](Op{
	Name:   "keyspace diagnose",
	Action: "diagnose keyspace",
	Level:  level.Base,
	Rights: DataReaders,
	Retry:  Read,
	Audit:  Quiet,
})

// Diagnosis is the result of Diagnose.
type Diagnosis struct {
	Space   Space           `json:"space"`
	Callers diagnose.Report `json:"callers"`
}

// Space says what the size of a keyspace consists of, at one replica.
type Space struct {
	// Node has that replica. If none has answered, only Problem is set.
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
	// Prefixes may be of an earlier revision. Pending says that a count is under way, so that
	// asking again gives a newer one.
	Prefixes diagnose.PrefixListing `json:"prefixes,omitzero"`
	Pending  bool                   `json:"prefixes_pending,omitzero"`
	// Problem says why something is missing.
	Problem string `json:"problem,omitzero"`
}

// Retention describes the setting "compaction" of a keyspace: its effective Value, the Source of
// that value, and in words how much history it Keeps.
type Retention struct {
	Value  string `json:"value"`
	Source string `json:"source"`
	Keeps  string `json:"keeps"`
}

// Compact discards history of a keyspace. It proposes etcd's Compact, which replicas of all
// versions apply.
var Compact = NewCommand[CompactRequest, Compaction](Op{
	Name:   "keyspace compact",
	Action: "compact keyspace",
	Level:  level.Base,
	Rights: Admins,
	Retry:  Idempotent,
	Audit:  LogChange,
})

// CompactRequest names the oldest revision to keep. 0 stands for the current one.
type CompactRequest struct {
	Keyspace string `max:"text"`
	Revision int64
}

// Compaction is the state of a keyspace after Compact.
type Compaction struct {
	Compacted int64 `json:"compact_revision"`
	// FreedBytes is how much the size has fallen, so concurrent writes lower it.
	FreedBytes int64 `json:"freed_bytes"`
	SizeBytes  int64 `json:"size_bytes"`
	QuotaBytes int64 `json:"quota_bytes"`
	NoSpace    bool  `json:"nospace"`
}
