package records

import (
	"flotilla/internal/format/level"
	"flotilla/raft/wire"
)

// missingWritesFormat is the version of a stored Lacking.
var missingWritesFormat = level.MinServing.Format("backup lacking")

// MaxMissingWritesBytes bounds the object, which takes about 150 bytes for each entry.
const MaxMissingWritesBytes = 64 << 20

// MissingWrites lists the writes of earlier timelines that are missing from the cluster
// (server/backup/DESIGN.md#writes-left-behind). It is stored in the folder of the present timeline,
// so that no other cluster changes it.
//
// Invariant: each group of a timeline in Covered has an entry, unless the cluster contains its
// writes, the operator settled them, or they left the bucket. No two entries have the same id.
type MissingWrites struct {
	Covered []wire.ClusterID
	Entries []MissingWritesEntry
	// Kept lists the keyspaces that have been kept for good in this timeline. A later timeline
	// learns from it that they still matter, although another keyspace may have their name.
	Kept []wire.GroupID
	// Visits records the visits to the former locations.
	Visits []Visit
	// Settled holds the entries that ended. The record of another location may still have them.
	Settled []MissingWritesEntryID
}

// MissingWritesEntry describes the end of one group in an earlier timeline. An entry without a
// group stands for that timeline as a whole.
type MissingWritesEntry struct {
	Timeline wire.ClusterID
	// End is the extent of a keyspace's last piece, with the highest revision of all its pieces.
	// For any other group, End.To and Term belong to its last command (see CommandID).
	End  Extent
	Term wire.Term
	// Confirmed says that the writes were found to be missing, and Uncertain that this is only
	// possible. Undecided says that this timeline did not yet judge that. Confirmed and Undecided
	// are both set in an entry that it inherited.
	Confirmed, Uncertain, Undecided bool
	// SameCluster says that the timeline has this cluster's id. Reverted says that it was left
	// because it had gone further than the cluster's disks. Own says that the catalog remembers
	// leaving it, and that no other history used it since.
	SameCluster, Reverted, Own bool
	// Kept says that the keyspace was set aside for good, and Superseded that another owned its
	// name later.
	Kept, Superseded bool
	// Location and Endpoint are set if the timeline is not at the present location. Note is the key
	// of a moved note, if the timeline is known only from that.
	Location, Endpoint, Note string
}

// MissingWritesEntryID identifies an entry, whichever record contains it.
type MissingWritesEntryID struct {
	Timeline wire.ClusterID
	End      Extent
	Note     string
}

// ID returns what identifies e.
func (e MissingWritesEntry) ID() MissingWritesEntryID {
	return MissingWritesEntryID{e.Timeline, e.End, e.Note}
}

// IsOfWholeTimeline reports whether e names no group.
func (e MissingWritesEntry) IsOfWholeTimeline() bool { return e.End == Extent{} }

// Visit records the progress of the visit to one former location.
type Visit struct {
	// Series identifies the catalog.FormerBackup.
	Series uint64
	// Compared says that the timelines there were compared with the cluster, and Ended that nothing
	// is left to try.
	Compared, Ended bool
	// FailingSince is the time of the first failure in Unix milliseconds, or 0.
	FailingSince int64
}

// storedMissingWrites is the content of the object.
type storedMissingWrites struct {
	Format uint64
	Record MissingWrites
}

// EarlierFolder contains a timeline's MissingWrites and its moved notes.
func EarlierFolder(timeline wire.ClusterID) string { return timeline.String() + "/earlier/" }

// MissingWritesKey returns the key of a timeline's Lacking.
func MissingWritesKey(timeline wire.ClusterID) string { return EarlierFolder(timeline) + "lacking" }

// Encode returns the object at MissingWritesKey.
func (l MissingWrites) Encode() []byte {
	return withChecksum(codec.Marshal(&storedMissingWrites{missingWritesFormat, l}))
}

// DecodeMissingWrites is the reverse of Encode. It reports false if the object is damaged, or of
// another format.
func DecodeMissingWrites(object []byte) (MissingWrites, bool) {
	var stored storedMissingWrites
	if !decodeChecked(object, &stored) || stored.Format != missingWritesFormat {
		return MissingWrites{}, false
	}
	return stored.Record, true
}
