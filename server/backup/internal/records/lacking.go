package records

import (
	"flotilla/internal/format/level"
	"flotilla/raft/wire"
)

// lackingFormat is the version of a stored Lacking.
var lackingFormat = level.Floor.Format("backup lacking")

// MaxLackingBytes bounds the object, which takes about 150 bytes for each entry.
const MaxLackingBytes = 64 << 20

// Lacking says which writes of earlier lives the cluster lacks
// (server/backup/DESIGN.md#writes-left-behind). It is stored in the folder of the present life, so
// that no other cluster changes it.
//
// Invariant: each group of a life in Covered has an entry, unless the cluster has its writes, the
// operator has settled them, or they have left the bucket. No two entries have the same id.
type Lacking struct {
	Covered []wire.ClusterID
	Entries []LackingEntry
	// Kept lists the keyspaces that have been kept for good in this life. A later life learns from
	// it that they still matter, although another keyspace may have their name.
	Kept []wire.GroupID
	// Visits are those of the former places.
	Visits []Visit
	// Settled has the entries that have ended. The record of another place may still have them.
	Settled []LackingEntryID
}

// LackingEntry describes the end of one group in an earlier life. An entry without a group stands
// for that life as a whole.
type LackingEntry struct {
	Life wire.ClusterID
	// End is the extent of a keyspace's last piece, with the highest revision of all its pieces.
	// For any other group, End.To and Term are those of its last command (see CommandID).
	End  Extent
	Term wire.Term
	// Lacks says that the cluster was found to lack the writes, and Uncertain that this is only
	// possible. Undecided says that this life has yet to judge that. Lacks and Undecided are both
	// set in an entry that it has inherited.
	Lacks, Uncertain, Undecided bool
	// SameCluster says that the life has this cluster's id. Reverted says that it was left because
	// it had gone further than the cluster's disks. Own says that the catalog remembers
	// leaving it, and that no other history has used it since.
	SameCluster, Reverted, Own bool
	// Kept says that the keyspace was set aside for good, and Superseded that another has had its
	// name later.
	Kept, Superseded bool
	// Place and Endpoint are set if the life is not at the present place. Note is the key of a
	// moved note, if the life is known only from that.
	Place, Endpoint, Note string
}

// LackingEntryID identifies an entry, whichever record has it.
type LackingEntryID struct {
	Life wire.ClusterID
	End  Extent
	Note string
}

// ID returns what identifies e.
func (e LackingEntry) ID() LackingEntryID {
	return LackingEntryID{e.Life, e.End, e.Note}
}

// IsOfWholeLife reports whether e names no group.
func (e LackingEntry) IsOfWholeLife() bool { return e.End == Extent{} }

// Visit records how far the visit of one former place has come.
type Visit struct {
	// Series identifies the catalog.FormerBackup.
	Series uint64
	// Compared says that the lives there were compared with the cluster, and Ended that nothing is
	// left to try.
	Compared, Ended bool
	// FailingSince is the time of the first failure in Unix milliseconds, or 0.
	FailingSince int64
}

// storedLacking is the content of the object.
type storedLacking struct {
	Format uint64
	Record Lacking
}

// EarlierFolder has a life's Lacking and its moved notes.
func EarlierFolder(life wire.ClusterID) string { return life.String() + "/earlier/" }

// LackingKey returns the key of a life's Lacking.
func LackingKey(life wire.ClusterID) string { return EarlierFolder(life) + "lacking" }

// Encode returns the object at LackingKey.
func (l Lacking) Encode() []byte {
	return withChecksum(codec.Marshal(&storedLacking{lackingFormat, l}))
}

// DecodeLacking is the reverse of Encode. It reports false if the object is damaged, or of another
// format.
func DecodeLacking(object []byte) (Lacking, bool) {
	var stored storedLacking
	if !decodeChecked(object, &stored) || stored.Format != lackingFormat {
		return Lacking{}, false
	}
	return stored.Record, true
}
