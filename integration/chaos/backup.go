package main

import (
	"context"
	"crypto/sha256"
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
	"google.golang.org/grpc"

	"flotilla/integration/chaos/schedule"
	"flotilla/integration/etcd/rig"
)

const (
	diaryName = "diary"
	// diaryPause lies before and after each recorded time. It is more than the precision of a restore.
	diaryPause = 200 * time.Millisecond
)

// page is the state of the diary's keyspace at one time.
type page struct {
	time     time.Time
	revision int64
	// sum covers all keys with their revisions and leases, all leases, and all users.
	sum [32]byte
	// byPut says that the last command has made the revision, so that a restore to that revision gives this state.
	byPut bool
}

// diary has the recorded past of a keyspace that one writer changes throughout the run.
type diary struct {
	mu      sync.Mutex
	started bool
	pages   []page
}

func (r *run) bucketPath() string { return filepath.Join(r.dir, workDir, "bucket") }

// startDiary starts the backup and the writer, if the run has the bucket's fault.
func (r *run) startDiary(ctx context.Context) error {
	if !r.has(schedule.BucketDown) || r.diary.started {
		return nil
	}
	if err := r.insist(ctx, "keyspace", "create", diaryName); err != nil {
		return err
	}
	if err := r.insist(ctx, "backup", "configure", "--to", r.bucketPath()); err != nil {
		return err
	}
	if err := r.insist(ctx, "backup", "verify", diaryName); err != nil { // this waits for the first base
		return err
	}
	r.diary.started = true
	r.background.Go(func() {
		for turn, n := 0, 0; rig.Pause(ctx, diaryPause); n++ {
			write := func(ctx context.Context, conn *grpc.ClientConn) error { return r.diary.write(ctx, conn, n) }
			if !r.ballast.quiet.Load() && r.callAt(ctx, turn, diaryName, write) != nil {
				turn++
			}
		}
	})
	return nil
}

// write makes the nth change. It records the state only if that stands still for a while, because an earlier change whose outcome is
// unknown may come at any time.
func (d *diary) write(ctx context.Context, conn *grpc.ClientConn, n int) (err error) {
	var put *pb.PutResponse
	switch key := fmt.Appendf(nil, "key-%d", n%17); n % 5 {
	case 0:
		_, err = pb.NewLeaseClient(conn).LeaseGrant(ctx, &pb.LeaseGrantRequest{ID: int64(n + 1), TTL: 1_000_000})
	case 1:
		put, err = pb.NewKVClient(conn).Put(ctx, &pb.PutRequest{Key: key, Lease: int64(n)})
	case 2:
		if n%50 == 2 {
			_, err = pb.NewAuthClient(conn).UserAdd(ctx, &pb.AuthUserAddRequest{Name: fmt.Sprint("user-", n), Options: &authpb.UserAddOptions{NoPassword: true}})
		} else {
			_, err = pb.NewKVClient(conn).DeleteRange(ctx, &pb.DeleteRangeRequest{Key: key})
		}
	default:
		put, err = pb.NewKVClient(conn).Put(ctx, &pb.PutRequest{Key: key, Value: fmt.Append(nil, n)})
	}
	if err != nil {
		return err
	}
	before, err := readPage(ctx, conn)
	if err != nil {
		return err
	}
	rig.Pause(ctx, diaryPause)
	at := time.Now()
	rig.Pause(ctx, diaryPause)
	after, err := readPage(ctx, conn)
	if err == nil && after == before {
		d.mu.Lock()
		defer d.mu.Unlock()
		d.pages = append(d.pages, page{at, after.revision, after.sum, put.GetHeader().GetRevision() == after.revision})
	}
	return err
}

func readPage(ctx context.Context, conn *grpc.ClientConn) (page, error) {
	keys, err := pb.NewKVClient(conn).Range(ctx, &pb.RangeRequest{Key: []byte{0}, RangeEnd: []byte{0}})
	if err != nil {
		return page{}, err
	}
	leases, err := pb.NewLeaseClient(conn).LeaseLeases(ctx, &pb.LeaseLeasesRequest{})
	if err != nil {
		return page{}, err
	}
	users, err := pb.NewAuthClient(conn).UserList(ctx, &pb.AuthUserListRequest{})
	if err != nil {
		return page{}, err
	}
	lines := slices.Clone(users.Users)
	for _, l := range leases.Leases {
		lines = append(lines, fmt.Sprint("lease ", l.ID))
	}
	for _, kv := range keys.Kvs {
		lines = append(lines, fmt.Sprintln(kv.Key, kv.Value, kv.CreateRevision, kv.ModRevision, kv.Version, kv.Lease))
	}
	slices.Sort(lines)
	return page{revision: keys.Header.Revision, sum: sha256.Sum256([]byte(strings.Join(lines, "\n")))}, nil
}

// takeBucketAway moves the backup's directory for a while, as if it were not mounted.
func (r *run) takeBucketAway(ctx context.Context, x *strike) error {
	if x.missed = !r.diary.started; x.missed {
		return nil
	}
	// Only the folder for new objects moves. The nodes would make the others anew, which they cannot below a real mount.
	folder := filepath.Join(r.bucketPath(), ".partial")
	if err := os.Rename(folder, folder+"-away"); err != nil {
		return err
	}
	rig.Pause(ctx, x.For)
	return os.Rename(folder+"-away", folder)
}

// checkRestores restores the diary to random times and revisions, 100 times unless the run is a short one.
func (r *run) checkRestores(ctx context.Context) error {
	r.diary.mu.Lock()
	pages := slices.Clone(r.diary.pages)
	r.diary.mu.Unlock()
	if len(pages) == 0 {
		return nil
	}
	restores, byTime, dice := 100, 0, rand.New(rand.NewPCG(r.Seed, 0))
	if r.Time < 3*time.Minute {
		restores = 10
	}
	if err := r.insist(ctx, "backup", "verify", diaryName); err != nil {
		return err
	}
	for i := 0; i < restores; {
		want := pages[dice.IntN(len(pages))]
		moment, timed := "--revision="+strconv.FormatInt(want.revision, 10), i%2 == 0 && !r.has(schedule.ClockJump) && !r.has(schedule.ClockDrift)
		if timed {
			moment, byTime = "--at="+want.time.Format(time.RFC3339Nano), byTime+1
		} else if !want.byPut && slices.ContainsFunc(pages, func(p page) bool { return p.byPut }) {
			continue
		}
		got, err := r.restoreDiary(ctx, fmt.Sprint("restored-", i), moment)
		if i++; err != nil {
			return err
		}
		if got.sum != want.sum || got.revision != want.revision {
			r.board.Reject(judgeBackup, "restore %s gives revision %d with the hash %.4x, not %d with %.4x", moment, got.revision, got.sum, want.revision, want.sum)
			return errRejected
		}
		r.board.Count(judgeBackup, 1)
	}
	r.say("%d restores among %d recorded states, %d of them by time", restores, len(pages), byTime)
	return nil
}

func (r *run) restoreDiary(ctx context.Context, name, moment string) (got page, err error) {
	if err := r.insist(ctx, "keyspace", "restore", diaryName, "--as", name, moment); err != nil {
		return got, err
	}
	err = r.within(ctx, judgeHealing, "keyspace "+name+" answers", func(ctx context.Context) error {
		return r.callAt(ctx, 0, name, func(ctx context.Context, conn *grpc.ClientConn) (err error) {
			got, err = readPage(ctx, conn)
			return err
		})
	})
	if err != nil {
		return got, err
	}
	return got, r.insist(ctx, "keyspace", "delete", name, "--yes")
}
