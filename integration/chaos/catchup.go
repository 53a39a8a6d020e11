package main

import (
	"context"
	"fmt"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"

	"flotilla/integration/chaos/cluster"
	"flotilla/integration/chaos/judge"
)

const (
	// slowSync is how long a sync takes on a network disk, which a run simulates with setSyncTime.
	slowSync = 10 * time.Millisecond
	// nearRevisions is how many revisions a replica may be behind and still count as caught up.
	// That is about half a second of writes.
	nearRevisions = 2
)

// setSyncTime makes every sync on the members' disks take t.
func (r *run) setSyncTime(t time.Duration) {
	for _, n := range r.cluster.Members() {
		// SetSyncTime fails only for a plain disk, which cannot simulate faults. A run on plain
		// disks never asks for slow syncs.
		_ = n.Disk.SetSyncTime(t)
	}
}

// catchUp is a fault that tests whether a replica can catch up from a snapshot while writes go on.
// It uses the run's large keyspace, which is called bulk. r.bulk.written has the revision of the
// last write of each of its keys.
//
//  1. It kills the fault's node, and overwrites all keys, so that the other replicas drop the log
//     entries that the node lacks.
//  2. It starts the node, whose replica then needs a snapshot.
//  3. It keeps writing, at up to 4 MiB a second, until the replica is nearly up to date.
//  4. It reads all values at that node, and compares them with what was written.
//
// The writer waits for each answer, so a busy machine slows the writer as much as the transfer.
// judgeBackup, judgeCatchUp and judgeBulk name the checks in the run's report to which a failure is
// charged.
func (r *run) catchUp(ctx context.Context, fault *activeFault) error {
	n := fault.nodes[0]
	cluster.Kill(n)
	if err := r.overwrite(ctx, len(r.bulk.written)); err != nil {
		return err
	}

	// The other replicas do not compact their logs until the backup has the writes, so wait
	// for that.
	if err := r.awaitShippedBulk(ctx, judgeBackup); err != nil {
		return err
	}
	// Overwrite a quarter of the keys again, now that the backup does not prevent a compaction of
	// those logs.
	if err := r.overwrite(ctx, len(r.bulk.written)/4); err != nil {
		return err
	}
	if err := n.Start(); err != nil {
		return err
	}

	began, writes := time.Now(), 0
	// isNear returns nil if the replica's own state is within nearRevisions of the last write. The
	// read is serializable, so the replica answers without waiting to catch up.
	isNear := func(ctx context.Context, conn *grpc.ClientConn) error {
		response, err := pb.NewKVClient(conn).Range(ctx, &pb.RangeRequest{
			Key:          bulkKey(0),
			CountOnly:    true,
			Serializable: true,
		})
		last := slices.Max(r.bulk.written)
		if err == nil && response.Header.Revision < last-nearRevisions {
			err = fmt.Errorf("it has revision %d of %d", response.Header.Revision, last)
		}
		return err
	}
	what := fmt.Sprintf("node %d catches up under writes", n.ID)
	// eventually repeats the function until it returns nil. Each round makes one write of bulkPuts
	// values, which is 1 MiB.
	err := r.eventually(ctx, judgeCatchUp, what, func(ctx context.Context) error {
		if err := r.overwrite(ctx, bulkPuts); err != nil {
			return err
		}
		writes++
		// Nothing is written during this call, and without writes any replica would catch up. So
		// the timeout is short.
		return callNode(ctx, n, bulkName, 500*time.Millisecond, isNear)
	})
	if err != nil {
		return err
	}

	// The metric is only for the report, so an error is ignored.
	received, _ := n.Metric(ctx, "flotilla_snapshot_received_bytes_total")
	fault.detail = fmt.Sprintf("caught up after %.1f s, %d writes of 1 MiB and %s of snapshots",
		time.Since(began).Seconds(), writes, mib(int64(received)))
	return r.checkBulk(ctx, judgeBulk, bulkName, n)
}

// awaitShippedBulk waits until the backup has all values of the large keyspace. A failure is
// charged to the check named by. If the run has started no backup (r.recording), it returns
// immediately.
func (r *run) awaitShippedBulk(ctx context.Context, by judge.Name) error {
	if !r.recording.started {
		return nil
	}
	return r.awaitShipping(ctx, by, bulkName, slices.Max(r.bulk.written))
}
