package backup

import (
	"context"

	"flotilla/raft/wire"
	"flotilla/server/backup/bucket"
	"flotilla/server/backup/internal/contents"
)

// These are the types with which a backup is read.
type (
	Reader           = contents.Reader
	Source           = contents.Source
	Moment           = contents.Moment
	State            = contents.State
	Span             = contents.Span
	Timeline         = contents.Timeline
	Terms            = contents.Terms
	Verdict          = contents.Verdict
	Written          = contents.Written
	Purged           = contents.Purged
	ObjectError      = contents.ObjectError
	MillisecondError = contents.MillisecondError
	Absence          = contents.Absence
	ChangeQuery      = contents.ChangeQuery
	ChangeSet        = contents.ChangeSet
	Entry            = contents.Entry
	EntryKind        = contents.EntryKind
	KeyChange        = contents.KeyChange
	KeyHistory       = contents.KeyHistory
	KeyQuery         = contents.KeyQuery
	Namesake         = contents.Namesake
	OldVersions      = contents.OldVersions
	PastKeyspace     = contents.PastKeyspace
	VersionQuery     = contents.VersionQuery

	// Life is the name under which Timeline was released.
	Life = contents.Timeline
)

// These are the constants that readers use.
const (
	EmptyRevision  = contents.EmptyRevision
	LatestTimeline = contents.LatestTimeline
	EntryPut       = contents.EntryPut
	EntryDelete    = contents.EntryDelete
	EntryBegin     = contents.EntryBegin
	EntryGap       = contents.EntryGap
	EntryRecovery  = contents.EntryRecovery
	EntryRestore   = contents.EntryRestore
	EntryState     = contents.EntryState
	EntryTakeover  = contents.EntryTakeover
)

// These are the errors that readers return.
var (
	ErrDamaged            = contents.ErrDamaged
	ErrForeign            = contents.ErrForeign
	ErrKey                = contents.ErrKey
	ErrDiffers            = contents.ErrDiffers
	ErrEndsBeforeDeletion = contents.ErrEndsBeforeDeletion
	ErrMixed              = contents.ErrMixed
	ErrNoMoment           = contents.ErrNoMoment
	ErrOtherTenant        = contents.ErrOtherTenant
	ErrScratch            = contents.ErrScratch
)

// Open finds a cluster's backup. The Reader must be closed.
func Open(ctx context.Context, s Source) (*Reader, error) { return contents.Open(ctx, s) }

// Timelines returns the timelines of all clusters that have a backup at a location, oldest first.
func Timelines(ctx context.Context, at bucket.Location) ([]Timeline, error) {
	return contents.Timelines(ctx, at)
}

// IsUnsound reports whether err says that the backup is damaged or incomplete.
func IsUnsound(err error) bool { return contents.IsUnsound(err) }

// TakenOver returns those of a name's keyspaces, which are in order, whose tenant later came back
// from another site. It is exported for flotilla's own packages.
func TakenOver(all []Namesake) []wire.GroupID { return contents.TakenOver(all) }
