package main

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"flotilla/integration/chaos/schedule"
	"flotilla/integration/internal/testbed"
)

// shortRetention is how long the backup keeps its history during the fault loseObjects. The nodes
// check the bucket four times in each retention period, so a short period makes them notice the
// loss soon. It also makes them reorganize the bucket's objects, and delete the expired ones,
// during the run.
const shortRetention = time.Minute

// object is a file in the backup's bucket, which is a directory in a chaos run.
type object struct {
	path string
	fs.FileInfo
}

// listBucket returns the backup's objects, oldest first. It skips any that the nodes remove during
// the walk.
func (r *run) listBucket() (objects []object) {
	_ = filepath.Walk(r.bucketPath(), func(path string, info fs.FileInfo, err error) error {
		switch {
		case err != nil:
		// The file has been removed meanwhile.
		case info.IsDir() && strings.HasPrefix(info.Name(), "."):
			return filepath.SkipDir
		case !info.IsDir():
			objects = append(objects, object{path: path, FileInfo: info})
		}
		return nil
	})
	slices.SortFunc(objects, func(a, b object) int { return a.ModTime().Compare(b.ModTime()) })
	return objects
}

// loseObjects is the fault that deletes objects from the backup's bucket. The current state must
// then become restorable again without an operator's command. A restore to a moment before the loss
// may be refused, but must never give a wrong state.
//
// The run keeps writing to one keyspace, recordedName, and notes checkpoints of it in r.recording.
// A checkpoint is a time, a revision and a hash of the state, with which a restore can be compared.
// loseObjects goes through these steps:
//  1. It restores some checkpoints while the backup is still whole.
//  2. It shortens the retention, and deletes the objects.
//  3. Once the other faults that run together with this one have ended (fault.afterStep), it waits
//     until the nodes have refilled the bucket.
//  4. It tries a few checkpoints from before the loss, and sets the retention back.
//
// judgeRefill fails if the lost objects are not replaced, and judgeBackup if a restore gives a
// wrong state.
func (r *run) loseObjects(ctx context.Context, fault *activeFault) error {
	if err := r.checkRestores(ctx, minRestores); err != nil {
		return err
	}
	err := r.retryCommand(ctx, "backup", "configure", "--to", r.bucketPath(), "--keep", shortRetention.String())
	if err != nil {
		return err
	}

	// Remember recent checkpoints, well within the retention. A few of them are tried after
	// the loss.
	past := r.recording.since(time.Now().Add(-shortRetention / 2))
	objects := r.listBucket()
	// The variant decides what is lost: all objects, a random half, or the older half.
	lost := objects
	if fault.Variant == schedule.SomeObjects {
		fault.rand.Shuffle(len(lost), func(i, j int) { lost[i], lost[j] = lost[j], lost[i] })
	}
	if fault.Variant != schedule.AllObjects {
		lost = lost[:len(lost)/2]
	}

	for _, o := range lost {
		if err := os.Remove(o.path); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}

	fault.detail = fmt.Sprintf("%d of %d objects", len(lost), len(objects))
	fault.noEffect = len(lost) == 0
	fault.rand.Shuffle(len(past), func(i, j int) { past[i], past[j] = past[j], past[i] })
	fault.afterStep = func(ctx context.Context) error {
		if err := r.awaitRefill(ctx); err != nil {
			return err
		}
		if err := r.checkLostCheckpoints(ctx, past[:min(len(past), 4)]); err != nil {
			return err
		}
		// The nodes may still be checking the bucket. If they find more objects missing, the backup
		// starts over, and earlier checkpoints cannot be restored. So later tests may rely only on
		// checkpoints from completeFrom on, which is one interval between the nodes' checks
		// from now.
		r.recording.completeFrom = time.Now().Add(shortRetention / 4)
		// Configure the backup again as it was, without the short retention.
		return r.retryCommand(ctx, "backup", "configure", "--to", r.bucketPath())
	}
	return nil
}

// awaitRefill waits until the nodes have replaced the lost objects. That is the case once all of
// these work:
//   - A checkpoint of recordedName from after the loss can be restored.
//   - The latest states of a keyspace that never changes, and of a large one, can be restored
//     (checkLatest).
//   - A whole cluster can be assembled from the bucket.
func (r *run) awaitRefill(ctx context.Context) error {
	var want checkpoint
	var restoredName, momentFlag string
	loss := time.Now()
	err := r.eventually(
		ctx,
		judgeRefill,
		"a state after the loss can be restored",
		func(ctx context.Context) (err error) {
			testbed.Sleep(ctx, restoreBackoff)
			// Use only checkpoints whose last change was a put. A change to a lease or a user makes
			// no revision, so after such a change the backup could have the checkpoint's revision
			// and still lack its state. awaitShipping waits only for the revision.
			checkpoints := slices.DeleteFunc(r.recording.since(loss), func(p checkpoint) bool {
				return !p.byPut
			})
			if len(checkpoints) == 0 {
				return errors.New("none is recorded")
			}
			momentFlag, want = r.restoreTargetNearLoss(checkpoints[len(checkpoints)-1])
			if err := r.awaitShipping(ctx, judgeRefill, recordedName, want.revision); err != nil {
				return err
			}
			restoredName, err = r.tryRestore(ctx, recordedName, momentFlag)
			return err
		},
	)
	if err != nil {
		return err
	}

	if err := r.checkCheckpoint(ctx, restoredName, momentFlag, want); err != nil {
		return err
	}
	if err := r.checkLatest(ctx, judgeRefill); err != nil {
		return err
	}

	return r.eventually(ctx, judgeRefill, "a cluster can be restored", func(ctx context.Context) error {
		_, err := r.cluster.Run(ctx, "cluster", "restore", "--dry-run", "--from", r.bucketPath())
		if err != nil {
			r.logf("%v", err)
			testbed.Sleep(ctx, restoreBackoff)
		}
		return err
	})
}

// checkLostCheckpoints tries once to restore each of the checkpoints, which are from before the
// loss. A restore may be refused, but one that succeeds must give the recorded state.
func (r *run) checkLostCheckpoints(ctx context.Context, checkpoints []checkpoint) error {
	for _, p := range checkpoints {
		momentFlag, want := r.restoreTargetNearLoss(p)
		if restoredName, refusal := r.tryRestore(ctx, recordedName, momentFlag); refusal == nil {
			if err := r.checkCheckpoint(ctx, restoredName, momentFlag, want); err != nil {
				return err
			}
		}
		r.board.Count(judgeBackup, 1)
	}
	return nil
}

// restoreTargetNearLoss returns the command-line flag that restores checkpoint p, and the state to
// expect. It is meant for a checkpoint near the time of the loss, when the backup may have started
// over with a new base, which is a full copy of the keyspace.
//
// The flag normally names p's time. If the run has clock faults, it names p's revision instead, and
// only the keys are to be compared. Changes to leases and users make no revision, so the new base
// can have p's revision and yet more leases and users than p.
func (r *run) restoreTargetNearLoss(p checkpoint) (momentFlag string, want checkpoint) {
	if r.clocksAreCorrect() {
		return p.byTime(), p
	}
	p.keysOnly = true
	return p.byRevision(), p
}
