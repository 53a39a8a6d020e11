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
	// slowSync is the time of a sync on a network disk.
	slowSync = 10 * time.Millisecond
	// nearRevisions is how many revisions a replica may be behind and still count as caught up.
	// That is about half a second of writes.
	nearRevisions = 2
)

// setSyncTime makes every sync on the members' disks take t.
func (r *run) setSyncTime(t time.Duration) {
	for _, n := range r.cluster.Members() {
		// This fails only for a plain disk, and a run on plain disks leaves out slow syncs.
		_ = n.Disk.SetSyncTime(t)
	}
}

// catchUp keeps a replica of the large keyspace down until it needs a snapshot. The replica must
// then catch up while up to 4 MiB a second are written. The writer waits for each answer, so a busy
// machine slows the writer as much as the transfer.
func (r *run) catchUp(ctx context.Context, fault *activeFault) error {
	n := fault.nodes[0]
	cluster.Kill(n)
	if err := r.overwrite(ctx, len(r.bulk.written)); err != nil {
		return err
	}

	// The other replicas keep their logs until the backup has the writes.
	if err := r.awaitShippedBulk(ctx, judgeBackup); err != nil {
		return err
	}
	// Write some more, once the backup has stopped holding those logs back.
	if err := r.overwrite(ctx, len(r.bulk.written)/4); err != nil {
		return err
	}
	if err := n.Start(); err != nil {
		return err
	}

	began, writes := time.Now(), 0
	// isNear returns nil if the replica's own state is within nearRevisions of the last write.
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
	err := r.eventually(ctx, judgeCatchUp, what, func(ctx context.Context) error {
		if err := r.overwrite(ctx, bulkPuts); err != nil {
			return err
		}
		writes++
		// The timeout is short, because an idle writer would let any replica catch up.
		return callNode(ctx, n, bulkName, 500*time.Millisecond, isNear)
	})
	if err != nil {
		return err
	}

	// Only the report uses this.
	received, _ := n.Metric(ctx, "flotilla_snapshot_received_bytes_total")
	fault.detail = fmt.Sprintf("caught up after %.1f s, %d writes of 1 MiB and %s of snapshots",
		time.Since(began).Seconds(), writes, mib(int64(received)))
	return r.checkBulk(ctx, judgeBulk, bulkName, n)
}

// awaitShippedBulk waits until the backup, if there is one, has all values of the large keyspace.
func (r *run) awaitShippedBulk(ctx context.Context, by judge.Name) error {
	if !r.recording.started {
		return nil
	}
	return r.awaitShipping(ctx, by, bulkName, slices.Max(r.bulk.written))
}
