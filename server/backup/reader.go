package backup

import (
	"context"

	"flotilla"
	"flotilla/raft/wire"
	"flotilla/server/backup/bucket"
	"flotilla/server/backup/internal/contents"
	"flotilla/server/backup/internal/read"
)

// Source says which backup to read.
type Source struct {
	bucket.Location
	// Cluster is the cluster's id in hexadecimal, or a prefix of it. It may be empty if the bucket
	// contains only one cluster.
	Cluster string
	// IdentityFiles names the files with the private keys that decrypt an encrypted backup. The
	// keys are in the format of the encryption tool age.
	IdentityFiles []string
	// TempDir is the directory that holds the state of one keyspace while it is restored. The
	// default is the system's temporary directory.
	TempDir string
	// Timeline selects one history of the cluster, if the bucket contains several. It is the id of
	// a Timeline, a prefix of that id, or LatestTimeline. It may be empty if there is only one.
	Timeline string
	// ExactTimes refuses a time that is finer than a millisecond, if the keyspace was written in
	// that millisecond. Without it, a time includes all writes of its millisecond.
	ExactTimes bool
}

// Reader reads the backup of one cluster, and only Purge changes it. It needs no running cluster.
// It is not safe for concurrent use.
type Reader struct {
	// stored lists and downloads the objects, and replayer rebuilds keyspaces from them.
	stored   *contents.Reader
	replayer *read.Replayer
	// isThorough is set by SetThorough.
	isThorough bool
}

// Open finds a cluster's backup. The Reader must be closed.
func Open(ctx context.Context, s Source) (*Reader, error) {
	stored, err := contents.Open(ctx, contents.Source{
		Location:      s.Location,
		Cluster:       s.Cluster,
		Timeline:      s.Timeline,
		IdentityFiles: s.IdentityFiles,
		TempDir:       s.TempDir,
	})
	if err != nil {
		return nil, err
	}
	return &Reader{stored: stored, replayer: read.NewReplayer(stored, s.TempDir, s.ExactTimes)}, nil
}

// Timelines returns the timelines of all clusters that have a backup at a location, oldest first.
func Timelines(ctx context.Context, at bucket.Location) ([]Timeline, error) {
	return contents.Timelines(ctx, at)
}

// Close frees the connections to the bucket, and the temporary files.
func (r *Reader) Close() { r.stored.Close() }

// Twin returns a second Reader of the same backup, which may be used while r is busy. It does not
// download again the packs that r has read so far. It needs no Close, and ends with r.
func (r *Reader) Twin() *Reader {
	stored := r.stored.Twin()
	return &Reader{stored: stored, replayer: r.replayer.Twin(stored), isThorough: r.isThorough}
}

// Cluster returns the id of the cluster whose backup this is.
func (r *Reader) Cluster() wire.ClusterID { return r.stored.Cluster() }

// Timeline returns the id of the timeline that is read, in hexadecimal.
func (r *Reader) Timeline() string { return r.stored.Timeline() }

// List returns the spans of history that can be restored for the keyspace name, or for all
// keyspaces if name is empty. They are sorted by name and then by age. List needs no private key.
func (r *Reader) List(ctx context.Context, name string) ([]Span, error) {
	return r.lister().List(ctx, name)
}

// Groups returns the ids of the groups whose data the backup stores under the keyspace name, oldest
// first. There are several if the keyspace was created again or restored. Groups needs no private
// key.
func (r *Reader) Groups(ctx context.Context, name string) ([]wire.GroupID, error) {
	return r.lister().Groups(ctx, name)
}

// Deleted returns the groups among ids that the newest readable catalog in the backup marks as
// deleted.
func (r *Reader) Deleted(ctx context.Context, ids []wire.GroupID) ([]wire.GroupID, error) {
	return r.lister().Deleted(ctx, ids)
}

// OtherTimelines returns the ids of the other timelines at the same location. They may keep a
// purged keyspace's data indefinitely: a purge leaves them alone, and nothing in an earlier
// timeline expires.
func (r *Reader) OtherTimelines(ctx context.Context) ([]string, error) {
	return r.lister().OtherTimelines(ctx)
}

// Moved returns a warning if the backup continued at another location after the timeline that r
// reads, and otherwise "".
func (r *Reader) Moved(ctx context.Context) (warning string, _ error) { return r.stored.Moved(ctx) }

// LastWritten returns the last keyspace of a name that was ever written to, in the timeline that r
// reads or in one of its predecessors. It needs no private key.
func (r *Reader) LastWritten(ctx context.Context, name string) (_ Written, found bool, _ error) {
	return r.stored.LastWritten(ctx, name)
}

// Restore rebuilds the keyspace with the given name as it was at the moment m. It verifies all data
// that it uses. If an object cannot be used, it tries others that lead to the same state. It fails
// if m is a time, and a wrong clock makes it uncertain which state that time means. Errors are
// ErrNoMoment, *ObjectError, *MillisecondError, ErrScratch, the bucket's errors, and the error of
// catalog.CheckKeyspaceName for an invalid name.
func (r *Reader) Restore(ctx context.Context, name string, m Moment) (*State, error) {
	return r.RestoreNamesake(ctx, name, 0, m)
}

// RestoreNamesake is like Restore, but takes only the given group among the keyspaces that used the
// name. With 0 it takes any. A keyspace that was set aside may have continued beside a later one of
// its name, and then no moment alone selects its last state.
func (r *Reader) RestoreNamesake(ctx context.Context, name string, group wire.GroupID, m Moment) (*State, error) {
	s, err := read.Restore(ctx, r.replayer, name, group, m)
	if err != nil {
		return nil, err
	}
	return newState(s), nil
}

// Terms returns the last saved policy of the keyspace that had this name and was the group id. The
// caller gets that id from State.Group. It returns the same errors as Restore.
//
// The policy must never admit a client whose access was withdrawn later. So:
//   - Terms returns the last policy, even if the data is restored to an earlier moment.
//   - It fails if the catalog with that policy is damaged or lost, instead of using an older one.
//   - If a later group of the same tenant took the name, it returns that group's policy.
//   - If the keyspace lost its name below upgrade level 9, and another group took the name since,
//     the result admits only the clients that both groups admit.
func (r *Reader) Terms(ctx context.Context, name string, id wire.GroupID) (Terms, error) {
	return read.FindTerms(ctx, r.stored, name, id)
}

// RevisionBump returns the RestoreOptions.Bump for restoring a saved state as the keyspace with the
// given name. A bump is added to the state's revision. With this one, the restored keyspace
// continues above every revision that the backup stores under that name, so clients never see
// revisions fall. The argument saved is the state's revision (State.Revision), and live is the
// revision of the running keyspace, or 0 if that is unknown.
//
// A cluster cannot know the last revision of a deleted or lost keyspace, so it continues at a
// revision that it derives from its clock. That is normally high enough, and the result is then 0.
// It is too low if the keyspace had a large bump before, or was restored by version 0.3, whose
// clock gave revisions of more than 14 digits. For example, if such a keyspace ends 500 revisions
// after saved, the result is 500 plus a safety margin.
//
// Do not use the result together with RestoreOptions.Renumber, which replaces those long revisions
// by short ones.
func (r *Reader) RevisionBump(ctx context.Context, name string, saved, live int64) (int64, error) {
	return r.lister().RevisionBump(ctx, name, saved, live)
}

// Verify checks that the backup can be restored. It replays every span of the keyspace with that
// name, or of all keyspaces if the name is empty. On the way it compares the hash of the replayed
// state with the hash of each later full copy (base) in the backup. live may hold the hashes of the
// running keyspaces, each at some log index. If the backup reaches that index, Verify compares with
// that hash too.
//
// Verify calls report for each span, and for each loss that would keep a restore from being exact.
// Without a name it also reads the newest snapshot of each other group, including the catalog.
// It returns an error if the bucket or the temporary disk space fails.
func (r *Reader) Verify(
	ctx context.Context,
	name string,
	live map[wire.GroupID]flotilla.StateHash,
	report func(Verdict),
) error {
	return read.NewVerification(r.replayer, name, live, report).Run(ctx)
}

// VerifyLatest is like Verify, but checks only what a recovery of the latest state reads: the
// newest base of each keyspace that exists, and the changes after it. A keyspace that lost its name
// counts only if it is in live.
func (r *Reader) VerifyLatest(
	ctx context.Context,
	name string,
	live map[wire.GroupID]flotilla.StateHash,
	report func(Verdict),
) error {
	verification := read.NewVerification(r.replayer, name, live, report)
	verification.Latest = true
	return verification.Run(ctx)
}

// Purge permanently removes the data of the keyspaces with the groups ids from the backup, under
// every name that they used. The caller must make sure that the keyspaces are deleted. Purge needs
// no private key, and can be repeated after any error. If a pack cannot be read, Purge removes
// everything else and returns an error that names the pack. A versioned bucket keeps what Purge
// deletes, until its noncurrent versions expire.
func (r *Reader) Purge(ctx context.Context, ids []wire.GroupID) (Purged, error) {
	return read.NewPurger(r.stored, ids).Purge(ctx)
}

func (r *Reader) lister() *read.Lister { return read.NewLister(r.stored) }
