package backup

import (
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/read"
)

// Moment is the point to which a keyspace is restored. The zero value stands for the latest state
// in the backup.
//   - Time (a time.Time) selects the state after the last command that was applied by then,
//     according to the clock of the keyspace's leader.
//   - Revision (an int64) selects the state right after the command that created this revision. It
//     is used only if Time is zero.
type Moment = contents.Moment

// Timeline is one history of a cluster, with a folder of its own in the backup. A cluster begins
// another when its new data does not continue the old backup, as after a recovery.
//   - ID and Cluster are the ids of the timeline and of its cluster, in hexadecimal.
//   - Name is the cluster's name.
//   - Began is when the timeline's backup was configured, and Last is roughly when it was last
//     written to. Both are zero if no object shows a time.
type Timeline = contents.Timeline

// Life is the name under which [Timeline] was released.
type Life = contents.Timeline

// LatestTimeline is a special value of Source.Timeline. It selects the timeline that began last,
// among those that contain any data.
const LatestTimeline = contents.LatestTimeline

// Span is a period within which a keyspace can be restored to any moment.
//   - Name and Group identify the keyspace.
//   - From is the time of the span's first state, and To is the time of its last change.
//     FromRevision and ToRevision are the revisions at those times.
//   - Gap says that the backup contains later changes, but not the commands in between.
//   - Lost says that later changes were once uploaded, and that none of them is left. Only
//     [Reader.List] sets it.
//   - Deleted says that the group is gone, so the span disappears after the retention period.
//   - Bytes is the stored size of the span's objects.
type Span = contents.Span

// Verdict is the result of verifying one [Span], which it embeds, or one object that belongs to no
// span.
//   - Err is nil if the span is intact. Otherwise it is an *[ObjectError], [ErrDiffers],
//     [ErrNoMoment] if data is missing, or an error of the bucket.
//   - Compared counts the full copies within the span whose hash matched the replayed state. Live
//     says that the hash of the running keyspace matched too.
//   - End is the last log index of a keyspace's span. If the running keyspace is still below it
//     after the verification, another cluster wrote to the backup.
//   - Clock describes the part of the span whose times cannot be trusted, because a node's clock
//     was wrong. It is empty if the times are in order.
type Verdict = read.Verdict

// Terms is a keyspace's policy as the backup saved it. It embeds the catalog.Policy, with the
// access rules and the settings. The name is unrelated to Raft's terms.
//   - Saved is the last time at which the keyspace is known to have had this policy.
//   - Revoked are the revocations of the whole cluster, from the newest saved catalog.
//   - Shared lists the keyspace's trusted CAs that another keyspace trusted too, or whose clients
//     were routed to another keyspace. Routes says for each where its clients went. A cluster must
//     store these records before it trusts that CA for the first time.
//   - Provenance is for client.RestoreOptions. It lets the tenant take its name back.
type Terms = read.Terms

// Written describes the last keyspace that used a given name and was written to.
//   - Timeline is the id of the timeline that stores its data, and Group is its group.
//   - Revision and Time belong to its last state in the backup.
//
// Its method Flags returns the flags with which `flotilla keyspace restore` selects that state.
type Written = contents.Written

// EmptyRevision is the revision of a keyspace that was never written to.
const EmptyRevision = contents.EmptyRevision

// Purged says what a purge removed. Objects counts the deleted objects, and Packs the packs that
// were rewritten without the keyspace. Bytes is the size of the keyspace's data in both.
type Purged = read.Purged

// Absence is a time in which the backup was not at a location. Elsewhere lists the locations at
// which it was instead, and is empty if the backup was stopped. Its method Describe returns the
// warning for a restore.
type Absence = read.Absence

// ObjectError says that the object with the name Key cannot be used. Err is the cause:
// [ErrDamaged], [ErrForeign], [ErrKey], [ErrMixed] or bucket.ErrMissing. Its method Error names
// both, and Unwrap returns Err.
type ObjectError = contents.ObjectError

// These are the errors that a Reader returns.
var (
	// ErrDamaged says that an object fails its checksum, or cannot be decoded.
	ErrDamaged = contents.ErrDamaged
	// ErrForeign says that an object does not belong to this backup.
	ErrForeign = contents.ErrForeign
	// ErrKey says that none of the private keys decrypts an object.
	ErrKey = contents.ErrKey
	// ErrMixed says that a folder contains two histories of one keyspace, from two clusters.
	ErrMixed = contents.ErrMixed
	// ErrDiffers says that the commands in a backup do not lead to the state that the keyspace had.
	ErrDiffers = contents.ErrDiffers
	// ErrNoMoment says that the backup does not contain a keyspace, or not at the requested moment.
	ErrNoMoment = contents.ErrNoMoment
	// ErrEndsBeforeDeletion says that the last writes of a deleted keyspace are missing. Such an
	// error also matches ErrNoMoment.
	ErrEndsBeforeDeletion = read.ErrEndsBeforeDeletion
	// ErrOtherTenant says that the name belonged to another tenant at the requested moment.
	ErrOtherTenant = read.ErrOtherTenant
	// ErrScratch says that Source.TempDir cannot be written, or is too small for a keyspace.
	ErrScratch = contents.ErrScratch
)

// IsUnsound reports whether err says that the backup is damaged or incomplete. Any other error may
// be transient, or local to this machine.
func IsUnsound(err error) bool { return contents.IsUnsound(err) }
