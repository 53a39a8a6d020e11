package main

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"

	"flotilla/integration/chaos/judge"
	"flotilla/integration/chaos/schedule"
	"flotilla/integration/internal/testbed"
)

const (
	// recordedName is the keyspace whose states are recorded and restored (see recording).
	recordedName = "recorded"
	// checkpointMargin is how long the state must stay unchanged before and after a checkpoint's
	// time. A restore to a time is inexact by less than that, so it must give the
	// checkpoint's state.
	checkpointMargin = 200 * time.Millisecond
	// restoreBackoff is the wait before a restore is tried again. It is long because each try
	// starts a process that reads the bucket.
	restoreBackoff = 2 * time.Second
	// minRestores is the least number of restores in one call of checkRestores.
	minRestores = 10
	// restoresAtOnce is how many restores run in parallel. That saves time, because a restore
	// mostly waits.
	restoresAtOnce = 3
)

// checkpoint is the state of the recorded keyspace at one time.
type checkpoint struct {
	time     time.Time
	revision int64
	// sum is a hash of all keys with their revisions and leases, of all leases, and of all users.
	sum [32]byte
	// byPut is true if the last change was the put that made this revision. Only then is a restore
	// to the revision sure to give exactly this state, because leases and users change without a
	// new revision.
	byPut bool
	// keys is a hash of the keys alone. A caller sets keysOnly if it must restore by revision
	// although byPut may be false. The restored copy is then compared by keys and not by sum.
	keys     [32]byte
	keysOnly bool
}

// byRevision and byTime return the flag that makes "keyspace restore" restore to p.
func (p checkpoint) byRevision() string { return "--revision=" + strconv.FormatInt(p.revision, 10) }

func (p checkpoint) byTime() string {
	return "--at=" + p.time.Truncate(time.Millisecond).Format(time.RFC3339Nano)
}

// recording is the reference against which the continuous backup is judged. The backup must be able
// to restore a keyspace as it was at any time or revision, whatever faults the run injects. That is
// tested as follows:
//
//  1. One writer changes the keyspace recordedName throughout the run. After each change it notes a
//     checkpoint: the time, the revision and a hash of the state.
//  2. checkRestores waits until the backup has received (shipped) these changes.
//  3. It restores the keyspace, under a new name, to the times or revisions of random checkpoints,
//     and compares each copy with its checkpoint.
type recording struct {
	started bool
	// completeFrom is the time from which the backup must be able to restore every checkpoint. It
	// is zero, which means from the start, until a fault makes the bucket lose objects.
	completeFrom time.Time
	// restores counts the restores that checkRestores has judged.
	restores int

	mu          sync.Mutex
	checkpoints []checkpoint
}

// since returns the checkpoints that were recorded after t.
func (rec *recording) since(t time.Time) []checkpoint {
	rec.mu.Lock()
	defer rec.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(rec.checkpoints), func(p checkpoint) bool {
		return !p.time.After(t)
	})
}

func (r *run) bucketPath() string { return filepath.Join(r.dir, workDir, "bucket") }

// startRecording starts the backup and the writer. It does so only if the run's kinds of fault
// include a fault of the bucket, or an outage (see schedule.Kind.IsOutage).
func (r *run) startRecording(ctx context.Context) error {
	hasOutage := slices.ContainsFunc(r.Kinds, schedule.Kind.IsOutage)
	needed := hasOutage || r.has(schedule.BucketDown) || r.has(schedule.BucketLoses)
	if !needed || r.recording.started {
		return nil
	}
	if err := r.retryCommand(ctx, "keyspace", "create", recordedName); err != nil {
		return err
	}
	if err := r.retryCommand(ctx, "backup", "configure", "--to", r.bucketPath()); err != nil {
		return err
	}

	// This command waits until the bucket has the keyspace's first base, which is a full copy.
	if err := r.retryCommand(ctx, "backup", "verify", recordedName); err != nil {
		return err
	}

	r.recording.started = true
	r.background.Go(func() {
		// n counts the changes. turn selects the node to ask, and moves on after an error. The run
		// has quiet periods (r.churn.quiet) in which the groups are to fall asleep, and this writer
		// pauses in them too.
		for turn, n := 0, 0; testbed.Sleep(ctx, checkpointMargin); n++ {
			write := func(ctx context.Context, conn *grpc.ClientConn) error {
				return r.recording.write(ctx, conn, n)
			}
			if !r.churn.quiet.Load() && r.callAt(ctx, turn, recordedName, write) != nil {
				turn++
			}
		}
	})
	return nil
}

// write makes the nth change: a lease, a put, a new user or a deletion. It then records a
// checkpoint, but only if the state stays the same for a while. The state can still change, because
// an earlier request that has failed with an unknown outcome may be applied at any time.
func (rec *recording) write(ctx context.Context, conn *grpc.ClientConn, n int) (err error) {
	put, err := makeRecordedChange(ctx, conn, n)
	if err != nil {
		return err
	}

	before, err := readCheckpoint(ctx, conn)
	if err != nil {
		return err
	}

	testbed.Sleep(ctx, checkpointMargin)
	at := time.Now()
	testbed.Sleep(ctx, checkpointMargin)
	after, err := readCheckpoint(ctx, conn)
	if err == nil && after == before {
		rec.mu.Lock()
		defer rec.mu.Unlock()
		after.time = at
		after.byPut = put.GetHeader().GetRevision() == after.revision
		rec.checkpoints = append(rec.checkpoints, after)
	}
	return err
}

// makeRecordedChange makes the nth change of the recorded keyspace. It returns the response if the
// change was a put, and otherwise nil. The changes cycle over 17 keys, and come in rounds of five.
func makeRecordedChange(ctx context.Context, conn *grpc.ClientConn, n int) (put *pb.PutResponse, err error) {
	key := fmt.Appendf(nil, "key-%d", n%17)
	switch position := n % 5; {
	case position == 0: // Grant a lease that outlasts the run, for the next change to use.
		_, err = pb.NewLeaseClient(conn).LeaseGrant(ctx, &pb.LeaseGrantRequest{ID: int64(n + 1), TTL: 1_000_000})
	case position == 1: // Put a key with that lease.
		put, err = pb.NewKVClient(conn).Put(ctx, &pb.PutRequest{Key: key, Lease: int64(n)})
	case position == 2 && n%50 == 2: // In every tenth round, add a user.
		_, err = pb.NewAuthClient(conn).UserAdd(ctx, &pb.AuthUserAddRequest{
			Name:    fmt.Sprint("user-", n),
			Options: &authpb.UserAddOptions{NoPassword: true},
		})
	case position == 2: // In the other rounds, delete a key.
		_, err = pb.NewKVClient(conn).DeleteRange(ctx, &pb.DeleteRangeRequest{Key: key})
	default:
		put, err = pb.NewKVClient(conn).Put(ctx, &pb.PutRequest{Key: key, Value: fmt.Append(nil, n)})
	}
	return put, err
}

// readCheckpoint reads and hashes the current state of a keyspace. It leaves the time unset.
func readCheckpoint(ctx context.Context, conn *grpc.ClientConn) (checkpoint, error) {
	keys, err := pb.NewKVClient(conn).Range(ctx, &pb.RangeRequest{Key: []byte{0}, RangeEnd: []byte{0}})
	if err != nil {
		return checkpoint{}, err
	}

	leases, err := pb.NewLeaseClient(conn).LeaseLeases(ctx, &pb.LeaseLeasesRequest{})
	if err != nil {
		return checkpoint{}, err
	}

	users, err := pb.NewAuthClient(conn).UserList(ctx, &pb.AuthUserListRequest{})
	if err != nil {
		return checkpoint{}, err
	}

	// Describe each user, lease and key in one line, and hash the lines.
	var leaseLines, keyLines []string
	for _, l := range leases.Leases {
		leaseLines = append(leaseLines, fmt.Sprint("lease ", l.ID))
	}
	for _, kv := range keys.Kvs {
		keyLines = append(keyLines, fmt.Sprintln(kv.Key, kv.Value, kv.CreateRevision, kv.ModRevision, kv.Version, kv.Lease))
	}
	allLines := slices.Concat(users.Users, leaseLines, keyLines)
	slices.Sort(allLines)
	return checkpoint{
		revision: keys.Header.Revision,
		keys:     sha256.Sum256([]byte(strings.Join(keyLines, "\n"))),
		sum:      sha256.Sum256([]byte(strings.Join(allLines, "\n"))),
	}, nil
}

// takeBucketAway makes the backup's directory refuse writes for a while, as if it were not mounted.
func (r *run) takeBucketAway(ctx context.Context, fault *activeFault) error {
	fault.noEffect = !r.recording.started
	if fault.noEffect {
		return nil
	}
	// A new object is first written in the folder .partial, so moving that folder makes every write
	// fail. Moving the whole directory would not work: the nodes would create it again, which they
	// could not do if a real mount were missing.
	folder := filepath.Join(r.bucketPath(), ".partial")
	if err := os.Rename(folder, folder+"-away"); err != nil {
		return err
	}
	testbed.Sleep(ctx, fault.For)
	return os.Rename(folder+"-away", folder)
}

// checkBackup judges the backup at the end of the run. Unless the run is short, it makes enough
// restores of the recorded keyspace to reach 100 in total.
func (r *run) checkBackup(ctx context.Context) error {
	if !r.recording.started {
		return nil
	}
	restores := minRestores
	if r.Time >= 3*time.Minute {
		restores = max(restores, 100-r.recording.restores)
	}
	if err := r.checkRestores(ctx, restores); err != nil {
		return err
	}
	return r.checkLatest(ctx, judgeBackup)
}

// shippedCheckpoints waits until the backup has the last recorded revision, and returns the
// checkpoints of earlier revisions.
func (r *run) shippedCheckpoints(ctx context.Context) ([]checkpoint, error) {
	checkpoints := r.recording.since(r.recording.completeFrom)
	if len(checkpoints) == 0 {
		return nil, nil
	}
	last := checkpoints[len(checkpoints)-1].revision
	earlier := slices.DeleteFunc(checkpoints, func(p checkpoint) bool { return p.revision == last })
	return earlier, r.awaitShipping(ctx, judgeBackup, recordedName, last)
}

// awaitShipping waits until status shows that the backup has the named keyspace up to revision. If
// that takes too long, it records a rejection for the judge named by.
func (r *run) awaitShipping(ctx context.Context, by judge.Name, name string, revision int64) error {
	return r.eventually(
		ctx,
		by,
		fmt.Sprintf("revision %d of %s is shipped", revision, name),
		func(ctx context.Context) error {
			status, err := r.survey(ctx, r.cluster.Members())
			if err != nil {
				return err
			}
			for _, k := range status.Keyspaces {
				if k.Name == name && k.Backup != nil && k.Backup.Revision >= revision {
					return nil
				}
			}
			return errors.New(describeStatus(status))
		},
	)
}

// checkRestores restores the recorded keyspace to the given number of random checkpoints, and
// judges each copy. It does nothing if no checkpoint suits a restore by revision.
func (r *run) checkRestores(ctx context.Context, restores int) error {
	checkpoints, err := r.shippedCheckpoints(ctx)
	if err != nil || !slices.ContainsFunc(checkpoints, func(p checkpoint) bool { return p.byPut }) {
		return err
	}

	verify := []string{"backup", "verify", recordedName}
	if !r.recording.completeFrom.IsZero() { // After a loss of objects, the backup's past has gaps.
		verify = append(verify, "--latest")
	}
	if err := r.retryCommand(ctx, verify...); err != nil {
		return err
	}

	byTime := 0
	rng := rand.New(rand.NewPCG(r.Seed, uint64(r.recording.restores)))
	restoring, ctx := errgroup.WithContext(ctx)
	restoring.SetLimit(restoresAtOnce)
	// Restores by time and by revision alternate. A checkpoint that does not suit a restore by
	// revision is skipped without being counted.
	for i := 0; i < restores; {
		want := checkpoints[rng.IntN(len(checkpoints))]
		moment := want.byRevision()
		if i%2 == 0 && r.clocksAreCorrect() {
			moment = want.byTime()
			byTime++
		} else if !want.byPut {
			continue
		}
		restoring.Go(func() error {
			name, err := r.restore(ctx, judgeBackup, recordedName, moment)
			if err != nil {
				return err
			}
			return r.checkCheckpoint(ctx, name, moment, want)
		})
		i++
	}

	if err := restoring.Wait(); err != nil {
		return err
	}
	r.recording.restores += restores
	r.printf("%d restores among %d recorded states, %d of them by time", restores, len(checkpoints), byTime)
	return nil
}

// clocksAreCorrect reports whether the run has no clock faults, so that restores by time can
// be judged.
func (r *run) clocksAreCorrect() bool {
	return !r.has(schedule.ClockJump) && !r.has(schedule.ClockDrift)
}

// checkLatest restores and checks the latest states of two other keyspaces: originName, which is
// small and never changes, and bulkName, which is large.
func (r *run) checkLatest(ctx context.Context, by judge.Name) error {
	name, err := r.restore(ctx, by, originName)
	if err != nil {
		return err
	}
	// Stop here on an error, or if the run has no large keyspace.
	if err := errors.Join(r.checkKeys(ctx, name), r.deleteKeyspace(ctx, name)); err != nil || !r.bulk.exists() {
		return err
	}
	if err := r.awaitShippedBulk(ctx, by); err != nil {
		return err
	}

	name, err = r.restore(ctx, by, bulkName)
	if err != nil {
		return err
	}

	// Note the size of the backup's full copies, for the report.
	for _, o := range r.listBucket() {
		if strings.HasPrefix(o.Name(), "base-") {
			r.sizes.observe(baseSize, o.Size())
		}
	}
	return errors.Join(r.checkBulk(ctx, by, name, r.cluster.Members()[0]), r.deleteKeyspace(ctx, name))
}

// restore repeats tryRestore until it succeeds.
func (r *run) restore(ctx context.Context, by judge.Name, source string, flags ...string) (name string, _ error) {
	err := r.eventually(ctx, by, fmt.Sprint("restore ", source, " ", flags), func(ctx context.Context) (err error) {
		name, err = r.tryRestore(ctx, source, flags...)
		if err != nil {
			testbed.Sleep(ctx, restoreBackoff)
		}
		return err
	})
	return name, err
}

// tryRestore restores a keyspace under a new name, which it returns.
func (r *run) tryRestore(ctx context.Context, source string, flags ...string) (string, error) {
	name := "restored-" + r.tenants.newName()
	err := r.cluster.Command(
		ctx,
		r.cluster.Members(),
		append([]string{"keyspace", "restore", source, "--as", name}, flags...)...,
	)
	if err != nil {
		r.logf("restore %s %v: %v", source, flags, err)
	}
	return name, err
}

// checkCheckpoint compares name, a restored copy of the recorded keyspace, with want, and deletes
// the copy. moment is the flag with which the copy was restored.
func (r *run) checkCheckpoint(ctx context.Context, name, moment string, want checkpoint) error {
	var got checkpoint
	err := r.eventually(ctx, judgeHealing, "keyspace "+name+" answers", func(ctx context.Context) error {
		return r.callAt(ctx, 0, name, func(ctx context.Context, conn *grpc.ClientConn) (err error) {
			got, err = readCheckpoint(ctx, conn)
			return err
		})
	})
	if err != nil {
		return err
	}
	if want.keysOnly {
		got.sum, want.sum = got.keys, want.keys
	}
	if got.sum != want.sum || got.revision != want.revision {
		r.board.Reject(judgeBackup, "restore %s gives revision %d with the hash %.4x, not %d with %.4x",
			moment, got.revision, got.sum, want.revision, want.sum)
		return errRejected
	}
	return r.deleteKeyspace(ctx, name)
}

// deleteKeyspace deletes a keyspace of the main cluster, and retries until that succeeds.
func (r *run) deleteKeyspace(ctx context.Context, name string) error {
	return r.retryCommand(ctx, "keyspace", "delete", name, "--yes")
}
