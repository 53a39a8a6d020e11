// Package crashpoint kills the process at a named step, as kill -9 would. Tests use it to hit a
// window of microseconds in a real process.
//
// With the build tag "crashpoints", Here kills the process at the point that FLOTILLA_CRASH_AT
// names. Without the tag, Here compiles to nothing.
package crashpoint

// Point names a step. The comment of each constant describes the state that a crash there leaves.
type Point string

// The steps of receiving and installing a snapshot; see snapshotstream/DESIGN.md. The snapshot
// arrives in chunks, which are written to a partial file. After each window of several chunks, the
// receiver saves a checkpoint, the "mark", which says how much has arrived. Once the whole file is
// verified, a last checkpoint "seals" it, and the file gets its final name. To install the snapshot
// is to restore the state machine from it, and to restart the log at its index.
const (
	// the partial file and its mark exist, with no chunk yet
	ReceiveBegun    Point = "receive-begun"
	ReceiveChunk    Point = "receive-chunk"    // a chunk is written, but its window is not marked
	ReceiveMarked   Point = "receive-marked"   // a window is durable and marked
	ReceiveVerified Point = "receive-verified" // the file is verified, but not sealed
	ReceiveSealed   Point = "receive-sealed"   // the file is sealed, but not renamed
	ReceiveRenamed  Point = "receive-renamed"  // the file is renamed, but no directory is synced
	ReceiveHeld     Point = "receive-held"     // the file is durable, and its mark still exists
	// the core knows of the snapshot, the machine does not
	InstallBegun    Point = "install-begun"
	InstallRestored Point = "install-restored" // the machine is restored, but the log is not reset
	InstallMoved    Point = "install-moved"    // the log is reset, but that is not reported yet
)

// The steps of a commit to the log; see raft/logstore/DESIGN.md. A commit is first a record in a
// journal file. The backlog is the commits that have yet to be copied to bbolt. Once bbolt has
// them, the journal releases their records.
const (
	JournalWritten Point = "journal-written" // a record is written, but not synced
	JournalSynced  Point = "journal-synced"  // the record is durable, and nobody has been told
	// bbolt has the backlog, and the journal has not released it
	JournalFed Point = "journal-fed"
)

// The steps of writing a keyspace's file; see package mvcc. A flush writes the changes in memory to
// the file, as new nodes of its tree and then a header. A sweep removes compacted versions from the
// tree, and a rewrite copies what is left to a new file. Those two work on one slice of the tree at
// a time. A sweep also passes the points of a flush, and the first flush also passes those of a
// rewrite.
const (
	FlushMerged Point = "flush-merged" // the new nodes are written, but not synced
	FlushHeader Point = "flush-header" // the header is written, but not synced
	// the file has the changes, and memory has them still
	FlushCommitted Point = "flush-committed"
	// the file has the compaction, and a slice is about to be removed
	SweepPlanned     Point = "sweep-planned"
	SweepCommitted   Point = "sweep-committed"   // the slice is removed
	RewriteCopied    Point = "rewrite-copied"    // a slice is in the new file, which has no header
	RewriteCommitted Point = "rewrite-committed" // the new file is complete, but not renamed
	RewriteRenamed   Point = "rewrite-renamed"   // it is renamed, but the directory is not synced
)

// The steps of an import, which makes a new group from a saved state; see
// internal/host/steward/DESIGN.md#importing-a-group.
const (
	ImportStaged   Point = "import-staged"   // the state is on the disk, and belongs to no group
	ImportReserved Point = "import-reserved" // the catalog has given it an id
	// its first replica leads, but the catalog does not know that the import has ended
	ImportMade  Point = "import-made"
	ImportEnded Point = "import-ended" // the group exists, on this disk alone
)

// The steps of a switch, in which a keyspace stops following its source and takes over from it; see
// server/link/DESIGN.md#following-a-source. The keyspace commits an attempt to its log, and
// "fences" the source with an alarm that stops writes there. It replays the source's last changes,
// and commits the takeover. If the attempt is aborted, the fence is lifted.
const (
	// the source's leases are renewed, and nothing is committed
	SwitchRenewed Point = "switch-renewed"
	// the attempt is committed, but the source is not fenced
	SwitchBegun Point = "switch-begun"
	// the source is fenced, and its last revision is not read
	SwitchFenced     Point = "switch-fenced"
	SwitchDrained    Point = "switch-drained"    // the keyspace has that revision
	SwitchReconciled Point = "switch-reconciled" // it has the source's leases too
	// the source was found to be still fenced, and the takeover is not proposed
	SwitchRechecked Point = "switch-rechecked"
	// the keyspace takes writes, and nobody has been told
	SwitchCommitted Point = "switch-committed"
	// the abort is committed, but the source is still fenced
	SwitchAborted Point = "switch-aborted"
	// the fence is lifted, but the keyspace has not recorded that
	SwitchLifted Point = "switch-lifted"
)

// The steps of a recovery from the loss of nodes, at a node that survives; see package recovery.
// The names with Recovery concern the lost nodes and group 0. Those with Rescue concern the data
// groups.
const (
	// the lost nodes are stored as gone, and nobody has been told
	RecoveryShutOut Point = "recovery-shut-out"
	RecoveryOrdered Point = "recovery-ordered" // the election of group 0 has begun
	// the lost nodes are removed in memory, and still are voters
	RecoveryRemoved Point = "recovery-removed"
	// group 0 works, and the command has not been told
	RecoveryCatalogBack Point = "recovery-catalog-back"
	RescueOrdered       Point = "rescue-ordered" // the election of a data group has begun
	// the command that raises a keyspace's revision past any that clients may have seen is
	// committed, and the lost nodes still are its voters
	RescueBumped Point = "rescue-bumped"
	// the survivors are a group's majority, and may not have stored that
	RescueLed Point = "rescue-led"
	// a keyspace from the backup has taken over the name of the lost one, whose group is not
	// deleted
	RescueSucceeded Point = "rescue-succeeded"
	// one group is back, and the command has not been told
	RescueEnded Point = "rescue-ended"
)

// The steps of the command that directs a recovery; see package disaster.
const (
	RecoverCatalog Point = "recover-catalog" // group 0 is back, and no data group
	// one keyspace is restored from the backup, and others are under way
	RecoverRestored Point = "recover-restored"
	// all groups are back, and the backup has not been told
	RecoverGroups Point = "recover-groups"
)

// The steps of setting files aside in a numbered folder; see package aside.
const (
	AsideBegun Point = "aside-begun" // the folder has only its record
	AsideMoved Point = "aside-moved" // one more part of the data directory is in the folder
	// one more file of a part that is a volume has been moved within that volume
	AsideMovedWithin Point = "aside-moved-within"
	AsideCopied      Point = "aside-copied"    // a file is in the folder and in its old place
	AsideFilled      Point = "aside-filled"    // the folder has all its files, and is not listed
	AsideDiscarded   Point = "aside-discarded" // the folder is not listed, and has its files
)

// RecoveryAtNode returns the points that survivors pass when they recover group 0, one keyspace in
// place and one from the backup.
func RecoveryAtNode() []Point {
	return []Point{
		RecoveryShutOut, RecoveryOrdered, RecoveryRemoved, RecoveryCatalogBack, RescueOrdered, RescueBumped,
		RescueLed, RescueSucceeded, RescueEnded,
	}
}

// RecoveryAtCommand returns the points that the command passes, in their order.
func RecoveryAtCommand() []Point { return []Point{RecoverCatalog, RecoverRestored, RecoverGroups} }

// Switch returns the points that a successful switch passes, in their order.
func Switch() []Point {
	return []Point{
		SwitchRenewed, SwitchBegun, SwitchFenced, SwitchDrained, SwitchReconciled, SwitchRechecked, SwitchCommitted,
	}
}

// Stop, appended to the name of a point, makes the process stop there once, until it gets SIGCONT.
const Stop = ":stop"

// Install returns the points that an install passes, in their order.
func Install() []Point {
	return []Point{
		ReceiveBegun, ReceiveChunk, ReceiveMarked, ReceiveVerified, ReceiveSealed, ReceiveRenamed, ReceiveHeld,
		InstallBegun, InstallRestored, InstallMoved,
	}
}

// Variable is the environment variable that names the point to crash at.
const Variable = "FLOTILLA_CRASH_AT"

// FileVariable is the environment variable that names a file. At each SIGUSR1, the file's content
// becomes the point to crash at. A test can thus choose the point after the node has run for a
// while and become leader.
const FileVariable = "FLOTILLA_CRASH_FILE"
