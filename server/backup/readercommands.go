package backup

import (
	"context"
	"io"
	"time"

	"flotilla/catalog"
	"flotilla/internal/admin/ops"
	"flotilla/internal/admin/revisions"
	"flotilla/internal/admin/saved"
	"flotilla/raft/wire"
	"flotilla/server/backup/internal/read"
)

// This file holds the methods of Reader that serve flotilla's commands.

// SetProgress makes the reader copy the stored bytes that it decodes to w, which must be safe for
// concurrent use. The reader must not be in use. It is exported for flotilla's own packages.
func (r *Reader) SetProgress(w io.Writer) {
	r.stored.SetProgress(w)
}

// SetThorough makes the reader look for the objects that its plan needs. Otherwise it may rely on a
// stored list of them, and notices a missing one only when it reads it. It is for dry runs, which
// read none. The reader must not be in use. It is exported for flotilla's own packages.
func (r *Reader) SetThorough(on bool) {
	r.isThorough = on
}

// HasWriter reports whether a running cluster uploads to the timeline that r reads. It waits until
// the heartbeat advances or lapses. isOwn says whether the present beat comes from the caller's
// cluster, which does not count. It is exported for flotilla's own packages.
func (r *Reader) HasWriter(ctx context.Context, isOwn func() (bool, error)) (bool, error) {
	return r.stored.HasWriter(ctx, isOwn)
}

// LastRevisions returns, by name, the revisions at which keyspaces end in the backup, oldest first.
// It covers the given name, or all names if that is empty. It needs no private key. It is for
// `flotilla cluster restore`.
func (r *Reader) LastRevisions(ctx context.Context, name string) (map[string][]revisions.Seen, error) {
	return r.lister().LastRevisions(ctx, name)
}

// NewestCatalog returns the last catalog that was saved. If that catalog is damaged or lost, it
// fails. An older one could miss revocations of certificates.
func (r *Reader) NewestCatalog(ctx context.Context) (*catalog.View, error) {
	return r.lister().NewestCatalog(ctx)
}

// GroupKey returns the encryption key of the last snapshot of a group of kv, or nil if the snapshot
// is not encrypted. That key opens nothing else.
func (r *Reader) GroupKey(ctx context.Context, id wire.GroupID) (fileKey []byte, _ error) {
	return r.stored.GroupKey(ctx, id)
}

// Saved returns the cluster as it was at a time, group by group. The zero time stands for the
// latest state. Closing the result closes r. It is for `flotilla cluster restore`.
func (r *Reader) Saved(ctx context.Context, at time.Time) (*saved.Cluster, error) {
	return read.NewClusterRestore(r.replayer, r.isThorough).Saved(ctx, at)
}

// CheckCopies predicts, for each of the copies of keyspaces, the error that RestoreCopies would
// return, or nil. It is for `flotilla cluster recover`.
func (r *Reader) CheckCopies(ctx context.Context, copies []ops.BackupCopy) ([]error, error) {
	return read.NewCopyRestore(r.replayer, copies).Check(ctx, r.isThorough)
}

// RestoreCopies rebuilds the copies of many keyspaces concurrently. It passes each state to use,
// and closes it afterwards. bump is how far the state's revision must be raised to exceed every
// revision that a keyspace of this name ever had. It returns the error of each copy, which may come
// from use. It is for `flotilla cluster recover`.
func (r *Reader) RestoreCopies(
	ctx context.Context,
	copies []ops.BackupCopy,
	use func(i int, s *State, bump int64) error,
) []error {
	return read.NewCopyRestore(r.replayer, copies).Run(ctx, func(i int, s *read.State, bump int64) error {
		return use(i, newState(s), bump)
	})
}

// KeyHistory lists the changes of some keys between two times. It is exported for flotilla's own
// packages.
func (r *Reader) KeyHistory(ctx context.Context, q KeyQuery) (*KeyHistory, error) {
	return read.ReadKeyHistory(ctx, r.replayer, q)
}

// ChangeSet reads what a range of revisions changed. It is exported for flotilla's own packages.
func (r *Reader) ChangeSet(ctx context.Context, q ChangeQuery) (*ChangeSet, error) {
	return read.ReadChangeSet(ctx, r.replayer, q)
}

// FindLaterWrites marks the deletions in set whose keys were written again later. It may be called
// once for a set. It is exported for flotilla's own packages.
func (r *Reader) FindLaterWrites(ctx context.Context, set *ChangeSet) error {
	return read.FindLaterWrites(ctx, r.replayer, set)
}

// Namesakes is like Groups, but also returns the tenant of each keyspace. It is exported for
// flotilla's own packages.
func (r *Reader) Namesakes(ctx context.Context, name string) ([]Namesake, error) {
	return r.lister().Namesakes(ctx, name)
}

// TakenOver returns the keyspaces whose tenant later came back from another site. all are the
// keyspaces of one name, in order. It is exported for flotilla's own packages.
func TakenOver(all []Namesake) []wire.GroupID { return read.TakenOver(all) }

// Origins says whose data each keyspace in the backup contains. It is exported for flotilla's own
// packages.
func (r *Reader) Origins(ctx context.Context) (ops.Origins, error) {
	return r.lister().Origins(ctx)
}

// PastKeyspaces returns the last row of each keyspace in the readable saved catalogs. It is
// exported for flotilla's own packages.
func (r *Reader) PastKeyspaces(ctx context.Context) ([]PastKeyspace, error) {
	return r.lister().PastKeyspaces(ctx)
}

// KeepsVersions reports whether the bucket may still store objects that were deleted. It is
// exported for flotilla's own packages.
func (r *Reader) KeepsVersions(ctx context.Context) (bool, error) {
	return read.KeepsVersions(ctx, r.stored)
}

// OldVersions looks for noncurrent versions with data of the keyspaces that q selects. An error
// means that there may be some. It is exported for flotilla's own packages.
func (r *Reader) OldVersions(ctx context.Context, q VersionQuery) (OldVersions, error) {
	return read.FindOldVersions(ctx, r.stored, q)
}

// These types belong to the methods above. They are exported for flotilla's own packages.
type (
	ChangeQuery      = read.ChangeQuery
	ChangeSet        = read.ChangeSet
	KeyChange        = read.KeyChange
	KeyQuery         = read.KeyQuery
	KeyHistory       = read.KeyHistory
	Entry            = read.Entry
	Namesake         = read.Namesake
	PastKeyspace     = read.PastKeyspace
	VersionQuery     = read.VersionQuery
	OldVersions      = read.OldVersions
	MillisecondError = read.MillisecondError
)

// EntryKind says what an Entry stands for.
type EntryKind = read.EntryKind

// These are the kinds of entries in a KeyHistory.
const (
	EntryPut      = read.EntryPut
	EntryDelete   = read.EntryDelete
	EntryState    = read.EntryState
	EntryBegin    = read.EntryBegin
	EntryRestore  = read.EntryRestore
	EntryTakeover = read.EntryTakeover
	EntryGap      = read.EntryGap
	EntryRecovery = read.EntryRecovery
)
